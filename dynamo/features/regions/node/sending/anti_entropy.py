"""Anti-entropy between regions: compares this node's keys of a shared bucket, sends what differs.

The outbox is best effort, and this guarantees delivery: it repairs crashes, overflows and outages,
fills a new region, and carries states around a cut link. A node only sends. What it lacks comes by
the other side's comparisons.

A share has hash trees of its own, so a digest says nothing of unshared keys. Below the tree nodes
that differ, this node lists its own keys of the share, and asks for their digests in the other
region.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Sequence
from functools import partial
from itertools import filterfalse
from typing import Final, NamedTuple

from dynamo.core.buckets.property_settings import LEVEL_14_SLOTS_PREFIX
from dynamo.core.ids import NodeId
from dynamo.core.merkle import CombinedHashTree, TreeDescent, leaf_count_of
from dynamo.core.quorums.quorum import N_MAX
from dynamo.core.regions.region_config import RegionId, Share
from dynamo.errors import DynamoError, NotReady, ProtocolError
from dynamo.features.regions.messages.requests import (
    RegionOwners,
    RegionReadDigests,
    RegionReadTrees,
)
from dynamo.features.regions.node.sending.outbox import PAGES_MAX, Outbox
from dynamo.features.regions.node.services import RegionServices
from dynamo.node.anti_entropy.comparison import NODES_MAX, partitions_to_bits
from dynamo.node.calls import await_commit
from dynamo.node.context import NodeContext
from dynamo.node.flush.flusher import Flusher
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.tasks import wait_for_event
from dynamo.node.transfers.window import TrafficLane
from dynamo.rpc.messages.replicas import KEYS_MAX
from dynamo.storage.trees import MerkleTrees

INTERVAL_S: Final = 10.0
RETRY_S: Final = 1.0

LISTED_MAX: Final = 1024
"""The most keys whose digests are requested from the other region in one message."""

_DIGEST_BYTES: Final = 9


def first_reachable_replica(view: ClusterView, partition: int) -> NodeId | None:
    """The first replica of a partition that can be reached."""
    return next((n for n in view.placement.replicas[partition] if n in view.reachable), None)


def share_hash_tree(
    trees: MerkleTrees, partitions: Sequence[int], prefix: bytes, in_all: int
) -> CombinedHashTree:
    """One combined hash tree of a share's keys in these partitions.

    Raises:
        NotReady: a partition's trees are not loaded.
    """
    if any(trees.trees_of(partition) is None for partition in partitions):
        raise NotReady("hash trees are still loading")
    return CombinedHashTree(
        trees.trees_for_shared_prefix(partitions, prefix), leaf_count_of(in_all)
    )


class ComparisonPartner(NamedTuple):
    """Whose hash trees in the other region this node compares some partitions with.

    `name` is one node id or, if `is_quorum`, the ids of a write quorum joined by "+". `epoch` is
    that of the other region's placement.
    """

    name: str
    is_quorum: bool
    epoch: int


class _FinishedPass(NamedTuple):
    """A full comparison that has ended, but whose large keys are still being sent.

    `at_s` is its end time. `losses` is `LargeKeySender.losses` at its start: if that has risen
    since, a large key was not delivered, and the comparison does not count.
    """

    at_s: float
    losses: int


class RegionAntiEntropy:
    """Anti-entropy for one shared bucket with one other region.

    Periodically, this node compares the partitions whose first reachable replica it is with their
    first reachable replicas in the other region. When a sync barrier asks for it
    (`sync_barriers.py`), a *pass* follows, which compares all partitions that the node holds with a
    write quorum there (`quorums.py`).

    Attributes:
        passes_begun: the number of full comparisons (passes) that were begun.
        passes_done: the number of the last pass that left nothing out, and whose large keys have
            arrived.
        compared_s: when the last complete comparison began.
        problem: the last error since then.
    """

    def __init__(
        self,
        ctx: NodeContext,
        services: RegionServices,
        flusher: Flusher,
        share: Share,
        region: RegionId,
        outbox: Outbox,
    ) -> None:
        self.passes_begun = self.passes_done = 0
        self.compared_s: float | None = None
        self.problem = ""
        self._ctx = ctx
        self._view = services.view
        self._stores = services.stores
        self._local = services.local
        self._link = services.link
        self._flusher = flusher
        self._origin = share.origin
        self._prefix = share.prefix
        self._region = region
        self._outbox = outbox
        self._rng = ctx.rng
        self._passes_wanted = 0
        self._ending_pass: _FinishedPass | None = None
        self._window = services.link.connection_state(region).window
        self._wake = asyncio.Event()

    @property
    def why_delayed(self) -> str:
        """What delays the current full comparison, for status reports; "" if nothing is known."""
        waits = f"{self._view.me} in {self._local.config.name} is still sending a large key"
        return waits if self._ending_pass else self.problem

    def request_full_comparisons(self, number: int) -> None:
        """Schedule full comparisons with the other region until `number` of them are complete.

        This also counts the last one in `passes_done`, once its large keys have arrived.
        """
        large = self._outbox.large_keys
        if self._ending_pass and large.oldest_write_s > self._ending_pass.at_s:
            self.passes_done = (
                self.passes_begun if large.losses == self._ending_pass.losses else self.passes_done
            )
            self._ending_pass = None
            if self._passes_wanted > self.passes_done:
                self._wake.set()
        if min(number, self.passes_begun + 1) > max(self._passes_wanted, self.passes_done):
            self._passes_wanted = min(number, self.passes_begun + 1)
            self._wake.set()

    async def compare_and_sleep(self) -> None:
        """Compare with the other region if it can be reached, then sleep until the next run."""
        self._wake.clear()
        if not self._link.can_replicate_to(self._origin, self._region):
            await asyncio.sleep(RETRY_S)
        elif await self._compare(
            is_pass=self._passes_wanted > self.passes_done and not self._ending_pass
        ):
            await wait_for_event(self._wake, INTERVAL_S)
        else:
            await asyncio.sleep(RETRY_S * self._rng.uniform(1, 3))

    async def _compare(self, *, is_pass: bool) -> bool:
        """Compare partitions with the other region, and send it the keys that differ.

        These are the partitions whose first reachable replica is this node or, with `is_pass`, all
        that it holds. Returns whether each differing key was delivered or queued as a large key.
        """
        ctx = self._ctx
        view = self._view
        began_s = self._ctx.clock_s()
        if is_pass:
            self.passes_begun += 1
        losses = self._outbox.large_keys.losses
        held = sorted(view.ring.partitions_of(view.me, N_MAX))
        owned = [
            partition for partition in held if first_reachable_replica(view, partition) == view.me
        ]
        is_rebuilt = self._stores.rebuild.has_all_data
        try:
            await self._flusher.send_generations(self._origin, self._region, is_pass=is_pass)
            await await_commit(
                self._stores.trees.call_when_durable
            )  # the index has only what is durable
            # Start with the partitions of which this node is the first replica. The other replicas
            # do the same, so the full comparison finds little left to send.
            is_whole = await self._compare_all(owned, RegionOwners())
            if is_pass:
                is_whole = await self._compare_all(held, RegionOwners(self._origin))
        except DynamoError as error:
            self.problem = str(error)
            return False
        if is_whole := is_whole and is_rebuilt:
            self.compared_s = began_s
            self.problem = ""
            self._ending_pass = (
                _FinishedPass(ctx.clock_s(), losses) if is_pass else self._ending_pass
            )
        return is_whole

    async def _compare_all(self, partitions: list[int], request: RegionOwners) -> bool:
        partners = await self._group_by_partner(partitions, request) if partitions else {}
        return all([await self._compare_with(*partner) for partner in partners.items()])

    async def _group_by_partner(
        self, partitions: Iterable[int], request: RegionOwners
    ) -> dict[ComparisonPartner, list[int]]:
        """Group partitions by the nodes in the other region to compare them with.

        Partitions for which too few of those nodes are up get a partner whose name is "".
        """
        owners = await self._link.call(self._region, request)
        names = dict(enumerate(owners.nodes))
        if len(owners.places) != self._view.ring.partitions:
            raise ProtocolError("invalid reply: expected one owner per partition")
        found = defaultdict[ComparisonPartner, list[int]](list)
        for partition in partitions:
            name = names.get(owners.places[partition], "")
            found[ComparisonPartner(name, owners.are_quorums, owners.epoch)].append(partition)
        return found

    async def _compare_with(self, partner: ComparisonPartner, partitions: list[int]) -> bool:
        is_whole = True
        node = "" if partner.is_quorum else partner.name
        try:
            differing = await self._differing_tree_nodes(partner, partitions)
            async for listed in self._list_keys(partitions, differing):
                keys = list(filterfalse(self._stores.objects.is_flushed, listed))
                theirs = await self._digests(
                    RegionReadDigests(self._origin, node, keys), keys, keys
                )
                lacking = [
                    key for key, digest in zip(keys, theirs, strict=True) if digest != listed[key]
                ]
                if not await self._send(lacking):
                    is_whole = False
                    self.problem = self._outbox.problem
        except DynamoError as error:  # go on with the other partners, which may answer
            self.problem = str(error)
            return False
        return is_whole

    def _tree(self, partitions: Sequence[int]) -> CombinedHashTree:
        return share_hash_tree(
            self._stores.trees, partitions, self._prefix, self._view.ring.partitions
        )

    async def _differing_tree_nodes(
        self, partner: ComparisonPartner, partitions: list[int]
    ) -> list[int]:
        """The nodes of the hash tree that together cover every key on which the regions differ."""
        if not partner.name:
            name = self._local.config.name_of(self._region)
            raise NotReady(f"too few primaries in {name} are up; run `dynamo status` there")
        nodes = self._tree(partitions).nodes
        bits = partitions_to_bits(partitions, self._view.ring.partitions)
        descent = TreeDescent(nodes, breadth_max=nodes, turn=0)
        while tree_nodes := descent.asked:
            ours: list[int] = []
            theirs: list[int] = []
            for start in range(0, len(tree_nodes), NODES_MAX):
                some = tree_nodes[start : start + NODES_MAX]
                request = RegionReadTrees(self._origin, partner.name, bits, some, partner.epoch)
                theirs += await self._digests(request, some)
                ours += map(self._tree(partitions).digest, some)
            descent.compare_digests(ours, theirs)
        return descent.differing

    async def _digests(
        self,
        request: RegionReadTrees | RegionReadDigests,
        requested: Sequence[object],
        keys: Sequence[bytes] = (),
    ) -> list[int]:
        await self._window.admit(TrafficLane.REPAIR)
        if not self._link.can_replicate_to(self._origin, self._region, keys):
            raise NotReady("the region link is closed")
        link = self._link
        size_bytes = _DIGEST_BYTES * len(requested) + sum(map(len, keys))
        digests = (
            await link.call_in_window(self._region, request, TrafficLane.REPAIR, size_bytes)
        ).digests
        if len(digests) != len(requested):
            raise ProtocolError(
                f"invalid reply: expected {len(requested)} digests, got {len(digests)}"
            )
        return digests

    async def _list_keys(
        self, partitions: list[int], nodes: list[int]
    ) -> AsyncIterator[dict[bytes, int]]:
        """Pages of this node's shared keys below some tree nodes, with their digests."""
        trees = self._stores.trees
        tree = self._tree(partitions)
        room_bytes = self._local.message_bytes_max(self._region)
        page: dict[bytes, int] = {}
        read = 0
        for span in (span for node in nodes if tree.digest(node) for span in tree.spans(node)):
            partition = partitions[span.tree]
            after = b""
            more = True
            while more:
                entries, more = await self._stores.objects.steps.run(
                    trees.index.entries_between_positions,
                    partition,
                    span.first,
                    span.last,
                    after,
                    LISTED_MAX,
                )
                for after, key, digest in entries:  # noqa: B007
                    if key is None or digest is None:
                        trees.recheck_partitions([partition])
                        raise NotReady(f"hash tree index of partition {partition} is damaged")
                    if key.startswith(self._prefix) and not key.startswith(LEVEL_14_SLOTS_PREFIX):
                        page[key] = digest
                        room_bytes -= len(key) + _DIGEST_BYTES
                    if len(page) == LISTED_MAX or room_bytes < 0:
                        yield page
                        page = {}
                        room_bytes = self._local.message_bytes_max(self._region)
                if (read := read + 4 + len(entries)) >= LISTED_MAX:
                    await self._ctx.pacer.admit()
                    await asyncio.sleep(read := 0)
        if page:
            yield page

    async def _send(self, keys: list[bytes]) -> bool:
        pages = (keys[start : start + KEYS_MAX] for start in range(0, len(keys), KEYS_MAX))

        send = partial(self._outbox.send, lane=TrafficLane.REPAIR, since_s=self._ctx.clock_s())

        async def send_pages() -> bool:
            return all([await send(page) for page in pages])

        at_once = min(PAGES_MAX // 2, len(keys) // KEYS_MAX + 1)
        return all(await asyncio.gather(*(send_pages() for _ in range(at_once))))
