"""Milliseconds as datetimes and text, and times as people write them."""
