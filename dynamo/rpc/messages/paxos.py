"""Paxos promises and changes of coordinator. Ballots and stamps are fields in `replicas.py`."""

from typing import Annotated

from msgspec import Meta

from dynamo.core.versioning.stamps import TERM_BYTES
from dynamo.rpc.messages.base import EpochCheck, Items, Precondition, Reply, Request, reply, request


@reply(150)
class PromisesReply(Reply):
    """A node's Paxos promises: the term that it has promised for each requested partition.

    The node also refuses plain SETs whose timestamp is at or before `floor_us`.
    """

    terms: Items[Annotated[bytes, Meta(max_length=TERM_BYTES)]]
    floor_us: Annotated[int, Meta(ge=0)]


@request(151, fence=EpochCheck.KNOWN, is_write=False, awaits=Precondition.NOTHING)
class ReadPromises(Request[PromisesReply]):
    """Asks for the Paxos terms that a node has promised for these partitions."""

    partitions: Items[int]
    epoch: int


@request(152, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class EndTerm(Request[PromisesReply]):
    """Asks a node to stop coordinating a partition. It answers when its updates have ended."""

    partition: int
