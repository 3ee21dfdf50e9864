"""Code that differs between operating systems. No other module checks which system it runs on.

`unix.py` (Linux and macOS) and `windows.py` define the same names, which `unix.py` documents. Every process imports
this package early, so keep its imports light.
"""

import sys

if sys.platform == "win32":
    from echomq._system import windows as system
else:
    from echomq._system import unix as system

__all__ = ["system"]
