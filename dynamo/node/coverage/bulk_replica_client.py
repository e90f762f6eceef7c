"""Reads a page of keys from several nodes in batched messages, and merges their copies.

Each node is asked for its clocks. Then each distinct version of a key is fetched from one node, so
replicas that agree send a value once.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import reduce
from itertools import chain, islice
from typing import Final

from dynamo.core.encoding.codec import decode_siblings, encode_siblings
from dynamo.core.ids import NodeId
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import DynamoError, NotReady, StaleEpoch
from dynamo.node.calls import Send, fan_out
from dynamo.rpc.messages.base import R, Request
from dynamo.rpc.messages.replicas import KEYS_MAX, CopiesReply, ReplicaGet, ReplicaGets

PAGE_BYTES: Final = 4 * 2**20
"""A page ends with the key that brings its states to this size."""

SLOW_PAGE_BYTES: Final = 2**19
"""Replaces `PAGE_BYTES` if states cross a slow link, so that a page arrives within a minute."""

_NodesOf = Callable[[bytes], Iterable[NodeId]]


@dataclass(slots=True)
class MergedKeyCopies:
    """What the nodes hold of one key.

    Attributes:
        key: encoded.
        clocks: the encoded clock of each node whose answer counts; empty if it has no copy.
        state: encoded; the merge of their copies.
    """

    key: bytes
    clocks: dict[NodeId, bytes]
    state: bytes = b""


class BulkReplicaClient:
    """Asks nodes about many keys at once."""

    def __init__(
        self,
        me: NodeId,
        send: Send,
        *,
        replica_timeout_s: float,
        is_link_limited: Callable[[NodeId], bool] = lambda _node: False,
    ) -> None:
        """`is_link_limited` says whether the link to a node is slow, or suspected to be."""
        self._is_link_limited = is_link_limited
        self._me = me
        self._send = send
        self._timeout_s = replica_timeout_s

    async def ask_all(
        self, requests: Sequence[tuple[NodeId, Request[R]]]
    ) -> Sequence[R | DynamoError]:
        """Send requests concurrently. Returns their replies or errors, in order.

        Raises:
            StaleEpoch: a node has a newer placement, so none of the replies counts.
        """
        pending = fan_out(self._send, requests, self._timeout_s)
        await asyncio.sleep(0)  # local calls return at once, so yield to client requests
        for reply in (replies := await pending):
            if isinstance(reply, StaleEpoch):
                raise reply
        return replies

    async def read(
        self, keys: Sequence[bytes], nodes_of: _NodesOf, epoch: int
    ) -> list[MergedKeyCopies]:
        """Read and merge the nodes' copies of these keys, in order, stopping when a page is full.

        Raises:
            NotReady: a node has reported a version's clock, and then failed to send the version.
            StaleEpoch: the replicas of a key have changed.
        """
        page = {key: MergedKeyCopies(key, {}) for key in keys}
        answers = await self._read_batched(keys, nodes_of, epoch, version_only=True)
        held: set[bytes] = set()
        for node, clocks in answers.items():
            for key, clock in clocks.items():
                page[key].clocks[node] = clock
            held.update(filter(clocks.__getitem__, clocks))
        sources = {key: self._sources(page[key]) for key in keys if key in held}
        page_bytes = PAGE_BYTES
        if any(map(self._is_link_limited, set(chain.from_iterable(sources.values())))):
            page_bytes = SLOW_PAGE_BYTES
            page = dict(islice(page.items(), KEYS_MAX))
            sources = {key: nodes for key, nodes in sources.items() if key in page}
        small = await self._read_batched(sources, sources.__getitem__, epoch, version_only=False)
        found = []
        size_bytes = 0
        for key, copies in page.items():
            if key in sources:
                states = [
                    small[node].get(key) or await self._read_large(node, key, epoch)
                    for node in sources[key]
                ]
                if len(states) > 1:
                    states = [encode_siblings(reduce(Siblings.merge, map(decode_siblings, states)))]
                copies.state = states[0]
                size_bytes += len(copies.state)
            found.append(copies)
            if size_bytes >= page_bytes:
                break
        return found

    def _sources(self, copies: MergedKeyCopies) -> list[NodeId]:
        """One node to fetch each version of a key from, preferring this node, then a fast link."""
        by_clock: dict[bytes, NodeId] = {}
        for node, clock in copies.clocks.items():
            if clock and not (clock in by_clock and self._is_link_limited(node)):
                by_clock[clock] = node
        if own := copies.clocks.get(self._me):
            by_clock[own] = self._me
        return list(by_clock.values())

    async def _read_batched(
        self, keys: Iterable[bytes], nodes_of: _NodesOf, epoch: int, *, version_only: bool
    ) -> dict[NodeId, dict[bytes, bytes]]:
        """Each node's clocks or states by key.

        Keys that a node skipped or failed to read are left out of its answer.
        """
        by_node: dict[NodeId, list[bytes]] = defaultdict(list)
        for key in keys:
            for node in nodes_of(key):
                by_node[node].append(key)
        requests = [
            (node, ReplicaGets(batch, [version_only] * len(batch), epoch))
            for node, own in by_node.items()
            for batch in (own[at : at + KEYS_MAX] for at in range(0, len(own), KEYS_MAX))
        ]
        answers: dict[NodeId, dict[bytes, bytes]] = {node: {} for node in by_node}
        for (node, request), reply in zip(requests, await self.ask_all(requests), strict=True):
            if isinstance(reply, CopiesReply) and len(reply.data) == len(request.keys):
                rows = enumerate(zip(request.keys, reply.data, strict=True))
                answers[node].update([row for at, row in rows if at not in reply.skipped])
        return answers

    async def _read_large(self, node: NodeId, key: bytes, epoch: int) -> bytes:
        [held] = await self.ask_all(
            [(node, ReplicaGet(key, stands_in_for="", version_only=False, epoch=epoch))]
        )
        if isinstance(held, DynamoError) or not held.data:
            why = held if isinstance(held, DynamoError) else "its copy was just dropped"
            raise NotReady(f"failed to fetch key {key!r:.80} from {node}: {why}")
        return held.data
