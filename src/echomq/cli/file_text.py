"""Decodes the text files that options such as `--arg-file` and `--password-file` name."""

from __future__ import annotations

import codecs

import webencodings

from echomq.identity.errors import InvalidInputError


def file_text(data: bytes, label: str) -> str:
    """Decode a file as its byte order mark says, or else as UTF-8. `label` names the file in the error."""
    # UTF-32's little-endian mark begins with UTF-16's, so such a file would be decoded wrongly, and without an error.
    if data.startswith(codecs.BOM_UTF32_LE):
        raise InvalidInputError(f"{label} is in UTF-32: save it as UTF-8")
    try:
        return webencodings.decode(data, "utf-8", errors="strict")[0]
    except UnicodeDecodeError as error:
        at = len(data) - len(error.object) + error.start  # the error's position does not count the mark
        raise InvalidInputError(
            f"{label} is not valid {error.encoding.upper()} at byte {at:,}: save it as UTF-8"
        ) from None
