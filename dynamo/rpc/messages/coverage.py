"""Lists of keys."""

from dynamo.rpc.messages.base import ANY_EPOCH, Awaits, Fence, Items, Reply, Request, reply, request


@reply(69)
class KeysPage(Reply):
    """One page of encoded keys, in the order of the store.

    Attributes:
        keys: keys with a value that a client can read.
        dead: keys of which the node holds something, but no such value.
        last: the last key examined, to continue after; b"" on the last page.
    """

    keys: Items[bytes]
    dead: Items[bytes]
    last: bytes


@request(7, fence=Fence.PARTITION, is_write=False, awaits=Awaits.NOTHING)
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
        epoch: of the sender's placement.
    """

    partition: int
    bucket: bytes
    after: bytes
    limit: int
    buckets_only: bool
    stands_in_for: str
    policy: int
    epoch: int = ANY_EPOCH
