"""The life of a worker's process: its start, its event loop, its signals, its replacement and its exit."""
