"""Django looks here for `manage.py` commands."""
