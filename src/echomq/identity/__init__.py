"""Ids that sort by the time they were minted (protocol §1).

The base classes of all errors are here too, because stored errors name the module of their class.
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
