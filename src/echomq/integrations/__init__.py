"""What joins EchoMQ to other libraries, each an optional extra. Users import the modules right in `echomq`."""
