"""The worker process, its supervisor and its job processes."""

import sys

from echomq.identity.errors import InvalidInputError

if sys.platform == "win32":
    raise InvalidInputError("a worker needs Unix's signals, so Windows can only send: run it in WSL or a container")
