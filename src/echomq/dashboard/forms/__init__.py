"""The forms of the dashboard's actions. `dashboard/actions.py` shows and submits them."""
