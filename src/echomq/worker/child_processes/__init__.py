"""Child processes: starting them, talking to them, and loading the app in them."""
