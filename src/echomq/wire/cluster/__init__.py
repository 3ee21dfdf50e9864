"""The client's state about a cluster, and the routing rules that both routers in `connectors` follow."""
