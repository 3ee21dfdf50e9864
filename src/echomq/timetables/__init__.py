"""Calculates when a schedule runs next, without contacting a server."""
