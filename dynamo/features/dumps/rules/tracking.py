"""The requests with which `dynamo dump` follows the transactions that commit while it runs."""

from typing import Annotated

from msgspec import Meta, Struct, field

from dynamo.core.ids import NodeId, check_encoded_key
from dynamo.features.dumps.rules.contents import (
    PAGE_KEYS_MAX,
    DumpOrigin,
    DumpPageRequest,
    KeySelection,
)

_Number = Annotated[int, Meta(ge=0, le=2**62)]


class TrackingState(Struct, frozen=True):
    """What the command keeps between its requests, so that any node can serve the next one.

    Attributes:
        session: 0 before the tracking has begun.
        confirmed: for each node that tracks locks, the sequence number of those received.
        lost: the nodes that have stopped tracking.
        gaps: each set of nodes that some page was read without.
        slots_hash: at feature level 14, a hash of the slots when the tracking began.
    """

    session: _Number = 0
    confirmed: dict[NodeId, _Number] = field(default_factory=dict)
    lost: list[NodeId] = field(default_factory=list)
    gaps: list[tuple[NodeId, ...]] = field(default_factory=list)
    slots_hash: bytes | None = None


class ChangesRequest(Struct, frozen=True, kw_only=True):
    """Asks for the selected keys that transactions have locked since the previous request.

    Attributes:
        bucket_types: if the dump has all types, those among them that support transactions.
        verifies: the answer must be complete, since the dump ends if it has no keys.
        holds: nodes should delay new transactions.
        is_last: end the tracking.
        best_effort: report absent nodes as a `problem`, even if they may still respond later.
    """

    origin: DumpOrigin
    selection: KeySelection
    state: TrackingState
    bucket_types: list[bytes] | None = None
    verifies: bool = False
    holds: bool = False
    is_last: bool = False
    best_effort: bool = False


class LockedKeys(Struct, frozen=True):
    """The response to a `ChangesRequest`.

    Attributes:
        keys: encoded, with their generations. If there are many, later responses have the rest.
        flushed: the bucket, era and number of each generation that began during the tracking.
        problem: why this tracking cannot prove that the dump holds only whole transactions.
        has_new_types: other types than those in the request support transactions now.
    """

    state: TrackingState
    keys: list[bytes] = field(default_factory=list)
    flushed: list[tuple[bytes, int, int]] = field(default_factory=list)
    problem: str = ""
    has_new_types: bool = False


class RereadRequest(Struct, frozen=True):
    """Asks for the current states of some keys, without the chunks of large collections.

    The response is a `DumpPage` whose cursor has the last key that was read. If the request's
    cursor has an open key, the response has the next chunks of that key instead.
    """

    page: DumpPageRequest
    keys: Annotated[list[bytes], Meta(max_length=PAGE_KEYS_MAX)]

    def __post_init__(self) -> None:
        if bool(self.keys) == bool(self.page.cursor.open):
            raise ValueError("a request must have either keys or an open key")
        for key in self.keys:
            check_encoded_key(key)
