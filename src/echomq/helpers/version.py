"""The package version, kept in the lowest layer so that any module can import it."""

__version__ = "0.14.0"
