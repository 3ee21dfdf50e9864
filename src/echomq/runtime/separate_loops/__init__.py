"""Maintenance loops that a program can run separately. A worker uses none of them."""
