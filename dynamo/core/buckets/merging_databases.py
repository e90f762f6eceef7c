"""Which Redis databases merge concurrent updates instead of ordering them, and what they lose."""

from collections.abc import Iterable

from dynamo.core.buckets.properties import Properties
from dynamo.core.quorums.quorum import are_strict_majority_quorums
from dynamo.core.support.warning_codes import WarningCode
from dynamo.errors import QuorumTooLarge


def has_majorities(properties: Properties) -> bool:
    """Whether a database with these properties is ordered, unless another region shares it."""
    try:
        return are_strict_majority_quorums(properties.read_quorum(), properties.write_quorum())
    except QuorumTooLarge:
        return False


def merging_warning(databases: Iterable[bytes]) -> str:
    """The warning about a change that makes these ordered databases merging; "" for none."""
    if not (names := [name.decode() for name in databases]):
        return ""
    return (
        f"{WarningCode.MERGING_DATABASE}: this change disables transactions in Redis"
        f" {'database' if len(names) == 1 else 'databases'} {', '.join(names)}. These commands will"
        " fail: writes to lists (LPUSH, BLPOP...), WATCH, a MULTI that writes several keys, scripts"
        " on several keys, moves and copies between keys (LMOVE, SMOVE, COPY, RENAMENX), STORE"
        " commands, MSETNX, SET IFEQ, INCRBYFLOAT and HINCRBYFLOAT. These will no longer be atomic:"
        " MSET, MGET, DEL, UNLINK, EXISTS, RENAME, SINTER, SUNION and SDIFF."
    )
