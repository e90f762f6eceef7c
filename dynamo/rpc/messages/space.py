"""The free space of replicas (`node/extensions/space/quorum_space.py`)."""

from dynamo.rpc.messages.base import Awaits, Done, EpochCheck, Reply, Request, reply, request


@reply(231)
class KeySpace(Reply):
    """How large a key can become at a replica. All sizes are `content_bytes`.

    Attributes:
        held_bytes: the size of the replica's durable copy.
        free_bytes: what a write may add; None if the replica frees space as it is needed.
        spare_bytes: what a removal may add, with a part of the reserve.
        is_short: the replica has less free space than it wants.
    """

    held_bytes: int
    free_bytes: int | None
    spare_bytes: int
    is_short: bool


@request(230, fence=EpochCheck.NONE, is_write=False, awaits=Awaits.NOTHING, level=5)
class ReadSpace(Request[KeySpace]):
    """Asks how large an encoded key can become."""

    key: bytes


@request(232, fence=EpochCheck.NONE, is_write=False, awaits=Awaits.NOTHING, level=5)
class OpenReserve(Request[Done]):
    """Announces a removal: for a moment, all writes of this encoded key count as removals."""

    key: bytes
