"""Flushes of buckets (`core/objects/generations.py`)."""

from dynamo.rpc.messages.base import EpochCheck, Items, Precondition, Reply, Request, reply, request


@reply(236)
class GenerationsStored(Reply):
    """Confirms that the node has stored the requested bucket generations, or later ones.

    Attributes:
        may_lack: it has lost its disk, and may have forgotten later generations.
    """

    may_lack: bool


@request(235, fence=EpochCheck.ALL, is_write=True, awaits=Precondition.NOTHING)
class StoreGenerations(Request[GenerationsStored]):
    """Asks a node to store the generation numbers of buckets, which each flush raises.

    `gossip_records` holds them, encoded as for gossip.
    """

    gossip_records: Items[bytes]
    epoch: int


@reply(238)
class GenerationReply(Reply):
    """The highest generation number of a bucket that a quorum of a region's nodes knows.

    Each flush of the bucket raises that number. `FlushQuorum` defines the quorum.
    """

    number: int


@request(237, fence=EpochCheck.NONE, is_write=True, awaits=Precondition.NOTHING)
class RegionGeneration(Request[GenerationReply]):
    """Asks another region's `Flusher` to store a bucket's generation number.

    FLUSHDB empties a bucket by starting a new generation (`core/objects/generations.py`).

    Attributes:
        origin: the id of the shared bucket.
        key: the encoded bucket.
        number: the number of the bucket generation to store.
        among: the regions that this FLUSHDB is sent to. The receiver refuses if it knows of other
            regions that share the bucket. Empty if no FLUSHDB waits for the answer.
    """

    origin: bytes
    key: bytes
    number: int
    among: Items[str]
