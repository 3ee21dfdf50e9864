"""What `mq.inspect`, the handles and the terminal read and do. Nothing here does I/O."""
