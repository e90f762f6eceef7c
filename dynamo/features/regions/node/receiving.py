"""Takes a page of states from another region, and has their primaries merge them.

The states are forwarded in the event loop iteration in which they arrive, with the remaining
timeout of their message. So they can take effect up to one handshake later than a message within a
cluster (`tombstone_collection.py`). No hints are kept and nothing is queued again: anti-entropy
brings a state to a replica that was down.
"""

from collections import defaultdict
from collections.abc import Callable

from dynamo.core.buckets.property_settings import LEVEL_14_SLOTS_PREFIX
from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest, ChunksMissing, DynamoError
from dynamo.features.regions.messages.requests import RegionPut, RegionStored
from dynamo.features.regions.node.quorums import (
    KeyWriteQuorum,
    too_few_primaries_error,
    write_quorums_of,
)
from dynamo.features.regions.node.services import RegionServices
from dynamo.node.calls import DONE
from dynamo.node.context import NodeContext
from dynamo.node.part import IncomingCall
from dynamo.node.peers.put_batches import split_batch_reply
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.replicas import KEYS_MAX, ReplicaPut, ReplicaPuts


def store_states_from_region(
    ctx: NodeContext, services: RegionServices, page: RegionPut, incoming: IncomingCall
) -> None:
    """Store another region's states, and answer once each has its write quorum (`quorums.py`).

    The primaries that can be reached get the states even if they are too few for a quorum.

    Raises:
        BadRequest: the page is malformed.
        CodecError: a key does not decode.
        NotReady: no primary can be reached.
    """
    view = services.view
    if not 0 < len(page.keys) == len(page.states) <= KEYS_MAX:
        raise BadRequest(f"page must contain between 1 and {KEYS_MAX} keys, with one state per key")
    quorums = write_quorums_of(view, page.keys)
    positions = defaultdict[NodeId, list[int]](list)
    # Release 0.15.0 sends its commit records, which are acknowledged but not stored.
    wanted = {
        position: quorum
        for position, quorum in enumerate(quorums)
        if not page.keys[position].startswith(LEVEL_14_SLOTS_PREFIX)
    }
    if not wanted:
        incoming.respond(RegionStored(0, []) if page.is_timed else DONE)
        return
    for position, quorum in wanted.items():
        for node in filter(view.reachable.__contains__, quorum.primaries):
            positions[node].append(position)
    if not positions:
        raise too_few_primaries_error(services.local.config.name)
    services.local.counts.received[page.origin] += len(page.keys)
    began_s = ctx.clock_s()
    is_timed = page.is_timed

    def on_end(unstored: list[int]) -> None:
        if is_timed and lack_chunks.issuperset(unstored):
            incoming.respond(RegionStored(ctx.ms_since(began_s), unstored))
        else:
            incoming.respond(
                too_few_primaries_error(services.local.config.name) if unstored else DONE
            )

    storing = _Confirmations(dict(positions), wanted, on_end)
    lack_chunks = storing.lack_chunks
    services.stores.objects.chunks.cache.receive(page.chunks, passes_on_from=incoming.node)
    timeout_s = incoming.deadline_s - began_s
    epoch = view.ring.epoch
    for node, those in positions.items():
        keys = [page.keys[at] for at in those]
        states = [page.states[at] for at in those]
        # a single state may be large, and only `ReplicaPut` can be split into parts
        if len(those) == 1:
            services.send(
                node, ReplicaPut(keys[0], states[0], "", epoch), timeout_s, storing.on_reply
            )
        else:
            services.send(node, ReplicaPuts(keys, states, epoch), timeout_s, storing.on_reply)


class _Confirmations:
    """Counts the acknowledgements of states from another region, until each has its quorum."""

    def __init__(
        self,
        positions: dict[NodeId, list[int]],
        quorums: dict[int, KeyWriteQuorum],
        on_end: Callable[[list[int]], None],
    ) -> None:
        self.lack_chunks: set[int] = set()
        self._positions = positions
        self._open = {at: (quorum, set[NodeId]()) for at, quorum in quorums.items()}
        self._on_end: Callable[[list[int]], None] | None = on_end

    def on_reply(self, node: NodeId, reply: Reply | DynamoError) -> None:
        those = self._positions.pop(node)
        for position, own in zip(those, split_batch_reply(reply, len(those)), strict=True):
            if type(own) is ChunksMissing:
                self.lack_chunks.add(position)
            elif own is DONE and position in self._open:
                quorum, holders = self._open[position]
                holders.add(node)
                if quorum.is_met_by(holders):
                    del self._open[position]
        if self._on_end is not None and not (self._open and self._positions):
            on_end = self._on_end
            self._on_end = None
            on_end(list(self._open))
