"""The dashboard's forms. All are made of the fields in `fields.py`; `dashboard/actions.py` shows and submits them."""
