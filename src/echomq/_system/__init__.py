"""All that differs between operating systems. No other module asks which one it runs on.

`unix.py` (Linux and macOS) and `windows.py` define the same names, and the former says what each is for. Every process
imports this early, so keep the imports light.
"""

import sys

if sys.platform == "win32":
    from echomq._system import windows as system
else:
    from echomq._system import unix as system

__all__ = ["system"]
