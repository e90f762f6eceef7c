"""Relays the requests of `tombstone_collection.py` to all nodes of this region."""

from collections.abc import Sequence

from dynamo.core.ids import NodeId
from dynamo.core.regions.region_config import NAME
from dynamo.errors import BadRequest, NotReady
from dynamo.features.regions.messages.requests import (
    CollectionBlockers,
    RegionClocks,
    RegionCollectTombstones,
    RegionTombstoneCheck,
)
from dynamo.features.regions.node.local_region import LocalRegion
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.stores.removal_tracker import ProcessTimestamp
from dynamo.node.tombstones.answers import KEYS_MAX
from dynamo.node.tombstones.questions import CollectableKey, LocalTombstoneInquiry
from dynamo.node.tombstones.rounds import ClockPoll
from dynamo.rpc.messages.tombstones import TombstoneClockPoll, TombstonesKept


class TombstoneRelay:
    """Asks all nodes of this region whether tombstones can go, for a collector in any region.

    Attributes:
        is_asked: set when this node takes part in a round of tombstone collection with another
            region. `rollback_guard.py` then raises the rollback counter, and clears this.
    """

    def __init__(self, ctx: NodeContext, view: ClusterView, send: Send, local: LocalRegion) -> None:
        self.is_asked = False
        self._ctx = ctx
        self._send = send
        self._local = local
        self._view = view

    async def poll_clocks(self, origin: bytes) -> RegionClocks:
        """Read the time on all nodes of this region, for one round of tombstone collection.

        Their answers also show that they have stored the same region config as this node.

        Raises:
            NotReady: a node has not answered, or knows other members or another region config.
        """
        ctx = self._ctx
        view = self._view
        region_config = self._local.config
        if origin not in region_config.shares:
            raise NotReady(f"{region_config.name} no longer replicates the bucket")
        terms = self._local.share_settings_hash(region_config.shares[origin])
        members = view.members_hash
        fingerprint = view.gossip_records.fingerprint(NAME) or b""
        clocks = await self._local.ask_all(TombstoneClockPoll())
        for node, clock in clocks.items():
            if clock.members != members:
                raise NotReady(
                    f"{node} in {region_config.name} has a different view of the members or"
                    " replicated buckets"
                )
        return RegionClocks(
            terms,
            fingerprint,
            members,
            list(clocks),
            [clock.process for clock in clocks.values()],
            [clock.clock_ms for clock in clocks.values()],
            round(1000 * ctx.cluster.stragglers_s_max),
        )

    async def ask_why_not_collectable(self, request: RegionTombstoneCheck) -> CollectionBlockers:
        """For each deleted or expired key, why this region cannot collect it yet; "" if it can."""
        if not len(request.nodes) == len(request.processes) == len(request.clocks_ms):
            raise BadRequest("invalid request: expected one clock per node")
        if set(request.nodes) != {self._view.me, *self._view.peers()}:
            raise NotReady(f"the membership of {self._local.config.name} changed during the check")
        moments = map(ProcessTimestamp, request.processes, request.clocks_ms)
        settled = ClockPoll(
            request.members, dict(zip(map(NodeId, request.nodes), moments, strict=True))
        )
        collectable = self._collectable(request.keys, request.digests)
        waits = await self._questions(collectable, settled).find_keys_that_must_wait(collectable)
        return CollectionBlockers([waits.get(key, "") for key in request.keys])

    async def collect(self, request: RegionCollectTombstones) -> TombstonesKept:
        """Remove deleted and expired keys from this region's primaries.

        Returns the keys that some primary may still hold.
        """
        collectable = self._collectable(request.keys, request.digests)
        return TombstonesKept(
            list(
                await self._questions(collectable, ClockPoll(b"", {})).purge_on_all_primaries(
                    collectable
                )
            )
        )

    def _collectable(self, keys: Sequence[bytes], digests: Sequence[bytes]) -> list[CollectableKey]:
        if not len(keys) == len(digests) <= KEYS_MAX or not all(digests):
            raise BadRequest(
                f"request must contain at most {KEYS_MAX} keys, with one digest per key"
            )
        return list(map(CollectableKey, keys, map(self._view.ring.partition_of, keys), digests))

    def _questions(
        self, collectable: Sequence[CollectableKey], settled: ClockPoll
    ) -> LocalTombstoneInquiry:
        partitions = sorted({dead_key.partition for dead_key in collectable})
        timeout_s = self._ctx.config.replica_timeout_s
        return LocalTombstoneInquiry(
            self._view, self._send, partitions, settled, call_timeout_s=timeout_s
        )
