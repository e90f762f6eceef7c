"""Expands a client's shortened causal context to all the writes (dots) that it stands for.

A key's clock has an entry for each actor that wrote it, and each crash of a node adds an actor.
After thousands of restarts the complete clock does not fit into a header. So clients get only the
*heads*: the newest dot of each actor with live values (`Siblings.context`), as Git names a history
by the tips of its branches. Before the write is stored, the dots that the heads replaced are added
here. They come from a clock that has seen the heads: usually that of the coordinator's own copy,
otherwise those of other replicas.

Example: actor a writes x, and actor b replaces x by y. A client that reads y gets the heads {b: 1}.
Its write is stored with the context {a: 1, b: 1}, so it also replaces x on a replica that missed y.

The write then replaces everything that its client was shown as live or gone, and no other value:

1. A node that has seen a write also knows that the values replaced by it are gone. Both were stored
   in one state, and states are sent and stored complete. A context is expanded before it is used,
   so a client's write does not separate the two either.
2. Each value that was gone in the state shown had been replaced by a write seen there. If that
   write's value was gone too, it had been replaced by a further write, and so on up to a live
   value. The heads cover the live value.
3. So a clock that has seen the heads knows the last write of each such chain. By step 1 it knows
   that the value before is gone, and therefore has seen it, and so on back to the first. Everything
   that was gone in the state shown is gone in this clock.
4. Whatever else is gone in this clock was replaced by other writes before, and this write changes
   nothing about it.

If no replica that answers has seen all heads, there are two cases. Either the key was deleted and
collected since, and nothing older exists anywhere (`node/tombstones/collector.py`). Or the replicas
that have seen the heads cannot be reached. Then the write is accepted and replaces what the heads
cover. An older value on the other replicas, which readers see anyway, can remain beside it until
one of the missing replicas returns.
"""

from collections.abc import Callable, Iterable

from dynamo.core.cluster.preference_list import Slot
from dynamo.core.encoding.codec import decode_clock
from dynamo.core.ids import NodeId
from dynamo.core.versioning.siblings import (
    Context,
    DottedVersionVector,
    ShortContext,
    Siblings,
    join_contexts,
)
from dynamo.errors import CodecError, DynamoError
from dynamo.node.peers.straggler_detector import StragglerDetector
from dynamo.rpc.messages.replicas import CopyReply, ReplicaGet


class ContextExpander:
    """Expands a client's shortened causal context with the older writes that it implies."""

    def __init__(
        self, me: NodeId, known: Callable[[bytes], Siblings], stragglers: StragglerDetector
    ) -> None:
        """Keep the functions that look up a key's clock, locally and on other nodes.

        Args:
            me: this node.
            known: returns everything that this node holds of an encoded key, including hints.
            stragglers: sends requests to other nodes, without waiting for stragglers.
        """
        self._me = me
        self._known = known
        self._stragglers = stragglers

    async def expand(
        self, key: bytes, heads: ShortContext, slots: Iterable[Slot], timeout_s: float
    ) -> Context:
        """Return a client's shortened context with all writes (dots), live or replaced, it implies.

        Args:
            key: encoded.
            heads: the context of the client.
            slots: the nodes that hold the key.
            timeout_s: limit for the answers of other nodes, if they must be asked.
        """
        clock = self._known(key).clock()
        if not clock.has_seen(heads):
            others = [slot for slot in slots if slot.node != self._me]
            clock = await self._ask(key, heads, clock, others, timeout_s)
        return join_contexts(clock.superseded_dots(), heads)

    async def _ask(
        self,
        key: bytes,
        heads: ShortContext,
        clock: DottedVersionVector,
        slots: list[Slot],
        timeout_s: float,
    ) -> DottedVersionVector:
        """Merge the clocks of other nodes into `clock`, until it covers the client's context."""

        def merge(_: NodeId, reply: CopyReply | DynamoError) -> bool:
            nonlocal clock
            if isinstance(reply, CopyReply):
                clock = clock.merge(_clock_in(reply))
            return clock.has_seen(heads)

        requests = {
            node: ReplicaGet(key, primary or "", version_only=True) for node, primary in slots
        }
        await self._stragglers.call_responsive(requests, timeout_s, merge)
        return clock


def _clock_in(reply: CopyReply) -> DottedVersionVector:
    """The clock in a replica's answer; an empty one if it does not decode."""
    try:
        return decode_clock(reply.data)
    except CodecError:
        return DottedVersionVector(entries={})
