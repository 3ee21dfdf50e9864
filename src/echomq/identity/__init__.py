"""The lowest layer: ids that sort by the time they were minted (protocol §1), and helpers that all layers share.

The helpers are the base classes of errors, the version, and small functions for text, times, tracebacks and forks.
This module exports only the ids and their errors.
"""

from echomq.identity.errors import EchoMQError, IdError, InvalidInputError
from echomq.identity.id_format import BrandedId, check, check_job, encode, parse, unix_ms
from echomq.identity.minter import Minter, mint
from echomq.identity.snowflake import EPOCH_MS, Snowflake

__all__ = [
    "EPOCH_MS",
    "BrandedId",
    "EchoMQError",
    "IdError",
    "InvalidInputError",
    "Minter",
    "Snowflake",
    "check",
    "check_job",
    "encode",
    "mint",
    "parse",
    "unix_ms",
]
