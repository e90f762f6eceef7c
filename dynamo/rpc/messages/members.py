"""Reads of large collections by nodes that hold no copy of them."""

from dynamo.rpc.messages.base import EpochCheck, Precondition, Reply, Request, reply, request


@reply(206)
class MembersSelected(Reply):
    """The answer to `SelectMembers`.

    Attributes:
        content: the key's packed content, without the members that are stored in chunks; empty if
            nothing is left of the key.
        answers: packed, one for each query; empty if they exceed the work allowed in one event loop
            iteration, or the size limit of a reply.
        is_merging: the peer has begun a long merge of siblings, and should be asked again.
    """

    content: bytes
    answers: bytes
    is_merging: bool = False


@request(205, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.STATES, is_step=True)
class SelectMembers(Request[MembersSelected]):
    """Runs packed queries on the members of a large collection, at the cluster time `now_ms`.

    `state` is the key's encoded state. The peer does not store it.
    """

    key: bytes
    state: bytes
    queries: bytes
    now_ms: int
