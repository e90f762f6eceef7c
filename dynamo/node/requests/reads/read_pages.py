"""Reads many keys with one message to each peer, and without a task or a tally for each.

A page decides the same one case as a hedged read (`hedged_read.py`): the quickest primaries answer
soon, from complete copies, with the same clock. Every other key is left to be read alone, and so is
every large one. A read can be repeated, so nothing has to be handed over.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from dynamo.core.cluster.ring import Route
from dynamo.core.codec import clock_of, decode_siblings
from dynamo.core.ids import NodeId
from dynamo.core.quorum import ReadQuorum
from dynamo.core.siblings import Siblings
from dynamo.errors import CodecError
from dynamo.node.calls import call_all
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.replica.replica import Replica
from dynamo.node.requests.reads.get_batches import is_answer
from dynamo.node.requests.reads.hedged_read import Hedging
from dynamo.node.requests.reads.latencies import Choice
from dynamo.rpc.messages.replicas import ReplicaGets

PATIENCE_S: Final = 0.2
"""How long a page waits for its peers. Reads of single keys then find out which one is slow."""

_OWN_BYTES_MAX: Final = 4 * 2**20
"""A page reads no more own copies once it holds this much."""


class ReadPages:
    """Reads pages of up to `KEYS_MAX` distinct keys."""

    def __init__(self, hedging: Hedging, view: ClusterView, replica: Replica) -> None:
        self._env = hedging.env
        self._hedging = hedging
        self._view = view
        self._replica = replica

    async def read(
        self, keys: Sequence[bytes], quorum: ReadQuorum, until_s: float
    ) -> dict[bytes, Siblings]:
        """The states of those encoded keys that the page decides."""
        await self._replica.fetcher.for_page(keys, until_s)
        me, epoch, room_bytes = self._env.me, self._view.ring.epoch, _OWN_BYTES_MAX
        chosen: list[tuple[bytes, Route, Choice]] = []
        own: dict[bytes, bytes] = {}
        requests: dict[NodeId, ReplicaGets] = {}
        for key in keys:
            route = self._view.route(key, quorum.n, sloppy=quorum.sloppy)
            if (choice := self._hedging.choose(route, quorum)) is None:
                continue
            peers = choice.witnesses
            if choice.source != me:
                peers = [choice.source, *peers]
            elif room_bytes > 0 and (state := self._replica.own_copy(key)) is not None:
                own[key] = state
                room_bytes -= len(state)
            else:
                continue
            chosen.append((key, route, choice))
            for node in peers:
                if (request := requests.get(node)) is None:
                    request = requests[node] = ReplicaGets([], [], epoch)
                request.keys.append(key)
                request.version_only.append(node != choice.source)
        held = await self._ask(requests, until_s)
        held[me] = own
        return self._decided(chosen, held, quorum)

    async def _ask(
        self, requests: dict[NodeId, ReplicaGets], until_s: float
    ) -> dict[NodeId, dict[bytes, bytes]]:
        """By peer and key, the states and clocks that came in time."""
        env = self._env
        held: dict[NodeId, dict[bytes, bytes]] = {node: {} for node in requests}
        with suppress(TimeoutError):
            async with asyncio.timeout_at(min(until_s, env.loop.time() + PATIENCE_S)):
                replies = await call_all(env.send, requests, env.replica_timeout_s)
            for node, reply in replies.items():
                keys = requests[node].keys
                if is_answer(reply, len(keys)):
                    held[node] = dict(zip(keys, reply.data, strict=True))
                    for at in reply.skipped:
                        held[node].pop(keys[at % len(keys)], None)
        return held

    def _decided(
        self,
        chosen: list[tuple[bytes, Route, Choice]],
        held: dict[NodeId, dict[bytes, bytes]],
        quorum: ReadQuorum,
    ) -> dict[bytes, Siblings]:
        states: dict[bytes, Siblings] = {}
        expect = self._hedging.checks.expect
        for key, route, (source, witnesses, spares) in chosen:
            encoded = held[source].get(key)
            if encoded is None or not (encoded or quorum.notfound_ok):
                continue
            try:
                clock = clock_of(encoded)
                if [held[node].get(key) for node in witnesses].count(clock) < len(witnesses):
                    continue
                states[key] = decode_siblings(encoded)
            except CodecError:
                continue
            for node in spares:
                if node not in route.preference.newcomers:
                    expect(node, key, clock, quorum.n)
        return states
