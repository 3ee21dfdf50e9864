"""Random calls and corrupt data, for comparing the native module with the scripts."""
