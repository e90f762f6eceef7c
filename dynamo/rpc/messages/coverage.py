"""Lists of keys, and queries."""

from typing import Final

from dynamo.core.cluster.levels import GROUPS_LEVEL
from dynamo.rpc.messages.base import (
    ANY_EPOCH,
    EpochCheck,
    Items,
    Precondition,
    Reply,
    Request,
    reply,
    request,
)

ROWS_MAX: Final = 500
ROWS_BYTES_MAX: Final = 2**19
PARTITIONS_MAX: Final = 2048
"""The limits of one `FindRows`, which is answered in one iteration of the event loop."""

UNSURE: Final = 0
"""Sent in place of a query row's digest if the replica cannot vouch for the row.

The row then comes from a sibling that reads do not show, its record is damaged, or a write of its
key is waiting for a stalled disk.
"""


@reply(69)
class KeysPage(Reply):
    """One page of encoded keys, in the order of the store.

    Attributes:
        keys: keys with a value that a client can read.
        dead: keys that the node stores without a readable value, such as deleted or expired ones.
        last: the last key examined, to continue after; b"" on the last page.
    """

    keys: Items[bytes]
    dead: Items[bytes]
    last: bytes


@request(
    7,
    fence=EpochCheck.PARTITION,
    is_write=False,
    awaits=Precondition.NOTHING,
    is_step=True,
    has_large_reply=True,
)
class ListKeys(Request[KeysPage]):
    """Lists the keys that the peer holds of one bucket in one partition.

    Attributes:
        partition: the partition.
        bucket: encoded bucket, the prefix of its keys; b"" for all buckets.
        after: the last encoded key of the previous page; b"" for the first page.
        limit: the most keys to return.
        buckets_only: for each bucket, return only the first live key and the dead keys before it.
            Ignored for hints.
        stands_in_for: list the hints for this node; "" for the peer's own copies.
        policy: a `Conflicts` number; decides which keys are live.
        epoch: the epoch of the sender's placement.
    """

    partition: int
    bucket: bytes
    after: bytes
    limit: int
    buckets_only: bool
    stands_in_for: str
    policy: int
    epoch: int = ANY_EPOCH


@reply(118)
class RowsPage(Reply):
    """The first rows of a query (`core/queries/rows.py`), in order, without those of dead keys.

    Attributes:
        rows: the matching rows in the node's own copies.
        digests: for each row, the digest of its state; or `UNSURE`.
        until: all rows before this boundary (`core/queries/query.py`) were examined; b"" if all
            were.
    """

    rows: Items[bytes]
    digests: Items[int]
    until: bytes


@request(
    58,
    fence=EpochCheck.ALL,
    is_write=False,
    awaits=Precondition.NOTHING,
    is_step=True,
    has_large_reply=True,
)
class FindRows(Request[RowsPage]):
    """Runs a query on the peer's own copies in some partitions.

    Attributes:
        bucket, field, start, stop: the `RangeQuery`.
        partitions: at most `PARTITIONS_MAX`.
        limit: the most rows to return, at most `ROWS_MAX`.
        policy: a `Conflicts` number; decides which values are shown.
        epoch: the epoch of the sender's placement.
    """

    bucket: bytes
    field: bytes
    start: bytes
    stop: bytes
    partitions: Items[int]
    limit: int
    policy: int
    epoch: int


@request(
    310,
    fence=EpochCheck.ALL,
    is_write=False,
    awaits=Precondition.NOTHING,
    is_step=True,
    has_large_reply=True,
)
class FindRowsInReverse(FindRows):
    """Like `FindRows`, in descending order."""


@reply(339)
class GroupRowsPage(RowsPage):
    """Like `RowsPage`, with the nodes that have announced hints of the group for the peer."""

    hint_holders: Items[str]


@request(
    338,
    fence=EpochCheck.ALL,
    is_write=False,
    awaits=Precondition.NOTHING,
    is_step=True,
    has_large_reply=True,
    level=GROUPS_LEVEL,
)
class FindGroupRows(Request[GroupRowsPage]):
    """Like `FindRows`, within one group, whose partition is the only one.

    Attributes:
        reverse, group: as in the `RangeQuery`.
        stands_in_for: search the hints for this node; "" for the peer's own copies.
    """

    bucket: bytes
    field: bytes
    start: bytes
    stop: bytes
    partitions: Items[int]
    limit: int
    policy: int
    epoch: int
    reverse: bool
    group: bytes
    stands_in_for: str


@reply(240)
class KeysCounted(Reply):
    """The reply to `CountKeys`: the number of live keys in one page.

    Attributes:
        keys: how many.
        checksum: the XOR of their hashes.
        is_sure: no record is damaged, and this replica alone can tell which of the keys are live.
        rest: where the next page starts; b"" after the last.
    """

    keys: int
    checksum: int
    is_sure: bool
    rest: bytes


@request(239, fence=EpochCheck.PARTITION, is_write=False, awaits=Precondition.NOTHING)
class CountKeys(Request[KeysCounted]):
    """Counts one page of the peer's keys that `ListKeys` would list.

    `start` is b"" for the first page, and then the `rest` of the previous reply.
    """

    partition: int
    bucket: bytes
    start: bytes
    policy: int
    epoch: int
