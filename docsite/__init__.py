"""Builds the manual's site: `make docs`."""

from pathlib import Path

ROOT = Path(__file__).parent.parent
