"""The queries and actions behind `mq.inspect`, the handles and the CLI. Nothing here does I/O."""
