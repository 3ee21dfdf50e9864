"""The fault sweep, which fails every command of a scenario in turn. See README.md."""
