"""Messages about the free disk space of replicas (`node/space/quorum_space.py`)."""

from dynamo.rpc.messages.base import Done, EpochCheck, Precondition, Reply, Request, reply, request


@reply(231)
class SpaceForKey(Reply):
    """How large a key can become at a replica. Sizes count only its values (`content_bytes`).

    Attributes:
        held_bytes: the size of the replica's durable copy.
        free_bytes: the bytes that a write may add; None if the replica frees space as it is needed.
        spare_bytes: the bytes that a removal may add, which may use part of the disk reserve.
        is_short: the replica's free space is below its target (`storage/free_space.py`).
    """

    held_bytes: int
    free_bytes: int | None
    spare_bytes: int
    is_short: bool


@request(230, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING, is_step=True)
class ReadSpace(Request[SpaceForKey]):
    """Asks a replica how much space it has for `key`, an encoded key."""

    key: bytes


@request(232, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class AllowDiskReserve(Request[Done]):
    """Lets the writes of an encoded key use the replica's disk reserve for a short time.

    It is sent before a removal is retried that failed for lack of space.
    """

    key: bytes
