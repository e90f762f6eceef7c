"""The JSON of a transaction on objects and of its response. It extends that of a bulk put."""

from typing import Final, Literal, TypeAlias

from msgspec import Struct

from dynamo.core.bulk.bulk import PutItem

ENTRIES_MAX: Final = 100
"""The most entries in one transaction."""

Action: TypeAlias = Literal["put", "delete", "check"]


class TransactionItem(PutItem, kw_only=True):
    """One entry. Its `context` is its condition, and only a put has a value."""

    bucket: str
    type: str = "default"
    action: Action = "put"


class TransactionResult(Struct, omit_defaults=True, kw_only=True, gc=False):
    """The result of one entry, with the fields of `BulkResult` that apply to it.

    Attributes:
        index: the position of an entry whose condition has failed.
    """

    type: str
    bucket: str
    key: str | None = None
    key_base64: bytes | None = None
    status: int
    ttl_s: float | None = None
    index: int | None = None
    code: str | None = None
    error: str | None = None
    definite: bool | None = None


class TransactionResponseBody(Struct):
    """The result of each entry in order, or only of those whose conditions have `failed`."""

    failed: int
    results: list[TransactionResult]
