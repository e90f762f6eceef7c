"""Makes this node's part of each report, and puts the parts of all nodes together."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final

import msgspec

from dynamo.core.buckets.properties import Properties
from dynamo.core.cluster.replica_counts import ReplicaCount
from dynamo.core.cluster.ring import hash_of
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket, NodeId, decode_key, type_prefix
from dynamo.core.moves.report import MoveStatus
from dynamo.core.reports.history import History, NodeStep, history_of
from dynamo.core.reports.key_copies import Excerpt, KeyCopies, copies_of, excerpt_of
from dynamo.core.reports.partitions import (
    Partitions,
    fewest_placed,
    partitions_of,
    replica_sets,
    state_of,
)
from dynamo.core.reports.traffic import NodeTraffic, Traffic, traffic_of
from dynamo.core.reports.verdict import Health, judge
from dynamo.core.reports.vitals import (
    RECENT_MIN,
    KeptHints,
    Moving,
    NodeHealth,
    Situation,
    Vitals,
)
from dynamo.errors import DynamoError
from dynamo.node.calls import Send
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, Job, Part
from dynamo.node.peers.links import Links
from dynamo.node.reports.journal import Journal
from dynamo.node.reports.local import Operations
from dynamo.node.reports.recorder import Recorder
from dynamo.node.reports.report_requests import ANSWER_S_MAX, Inquiry
from dynamo.node.reports.shared import Shared
from dynamo.node.reports.traffic_log import TrafficLog
from dynamo.node.requests.coordinator import Coordinator
from dynamo.node.stats import Stats
from dynamo.node.stores import Stores
from dynamo.storage.engine import Size

MOVES_FRESH_S: Final = 1.8


class Reports(Part):
    """The reports about the whole cluster.

    Attributes:
        inquiry: asks all members.
        recorder: the recent past of this node's figures.
        moves: how far the current move is.
    """

    def __init__(
        self,
        view: ClusterView,
        links: Links,
        stores: Stores,
        operations: Operations,
        coordinator: Coordinator,
        stats: Stats,
        send: Send,
        clock_s: Callable[[], float],
        wall_ms: Callable[[], int],
        *,
        cluster_name: str,
        size: Callable[[], Size],
        move_status: Callable[[], Awaitable[MoveStatus]],
    ) -> None:
        self._view = view
        self._links = links
        self._stores = stores
        self._operations = operations
        self._clock_s = clock_s
        self._wall_ms = wall_ms
        self._cluster_name = cluster_name
        self._size = size
        self._journal = Journal(view, links.heartbeats, wall_ms)
        self.moves = Shared(move_status, MOVES_FRESH_S, self.stamp)
        self.recorder = Recorder(stats, clock_s, wall_ms)
        self.recorder.watch(operations.figures)
        traffic = TrafficLog(clock_s)
        coordinator.on_sample.append(traffic.on_sample)
        coordinator.on_notable.append(traffic.on_notable)
        self.inquiry = Inquiry(view, send, clock_s)
        self.inquiry.offers |= {
            "vitals": lambda _: self._vitals(),
            "history": lambda _: self.recorder.steps(),
            "traffic": lambda _: traffic.report(),
            "copies": self._excerpts,
        }

    def handlers(self) -> Handlers:
        return self.inquiry.handlers()

    def jobs(self) -> Mapping[str, Job]:
        return self.recorder.jobs()

    def stamp(self) -> object:
        """Changes with the members, who can be reached, and the placement."""
        view = self._view
        return view.peers(), frozenset(view.reachable), view.ring.epoch, self._n_val()

    def _n_val(self) -> int:
        properties = self._view.properties.of(Bucket(DEFAULT_BUCKET_TYPE, b""))
        return properties.n_val if properties else 1

    def _count(self) -> ReplicaCount | None:
        return self._view.overrides.of(type_prefix(DEFAULT_BUCKET_TYPE), self._n_val())

    # -- this node's parts -----------------------------------------------------------------------

    def _vitals(self) -> Vitals:
        recorder, size, trees = self.recorder, self._size(), self._stores.trees
        minute, minute_s = recorder.counted(60)
        repairs = ("read_repairs", "exchange_keys_pulled", "exchange_keys_pushed")
        return Vitals(
            unreached=sorted(self._view.peers() - self._view.reachable),
            recent=recorder.counted(60 * RECENT_MIN)[0],
            requests_s=round(minute.requests / minute_s, 2),
            latencies=recorder.latencies(),
            held_bytes=size.held_bytes,
            room_bytes=max(size.room_bytes, 0),
            stalled_s=recorder.stalled_s(),
            hints=msgspec.convert(self._operations.hints(), list[KeptHints]),
            refills=self._stores.refill.nodes_left > 0,
            is_empty=not (trees.ns() or trees.unloaded()),
            keys_repaired=int(sum(map(recorder.read, repairs))),
            pacing_rate=round(recorder.read("pacing_rate")),
        )

    def _excerpts(self, key: bytes) -> list[Excerpt]:
        decode_key(key)  # a peer may send anything
        own, hints = self._stores.of(key)
        states = [(None, own), *hints.items()]
        return [excerpt_of(state, target) for target, state in states if state]

    # -- the whole cluster -----------------------------------------------------------------------

    async def health(self) -> Health:
        """The verdict, and the state of each node."""
        vitals, moving = await asyncio.gather(self.inquiry.ask("vitals", Vitals), self._moving())
        view = self._view
        counts = fewest_placed(view.ring, view.n_vals, view.overrides)
        situation = Situation(
            me=view.me,
            nodes=self._nodes(vitals),
            n_val=self._n_val(),
            replica_sets={n: replica_sets(view.ring, n, count) for n, count in counts.items()},
            moving=moving,
        )
        return Health(
            node=view.me,
            cluster=self._cluster_name,
            at_ms=self._wall_ms(),
            epoch=view.ring.epoch,
            verdict=judge(situation),
            nodes=situation.nodes,
            moving=moving,
        )

    def _nodes(self, vitals: Mapping[NodeId, Vitals | None]) -> list[NodeHealth]:
        ring = self._view.ring
        sets = replica_sets(ring, self._n_val(), self._count())
        duplicates = self._links.instances.duplicates(self._clock_s())
        return [
            NodeHealth(
                node=node,
                state=state_of(ring, node),
                opinion=self._operations.opinion(node),
                zone=record.zone if seat is None else seat.zone,
                http=str(record.http),
                partitions=sum(count for nodes, count in sets.items() if node in nodes),
                away_since_ms=self._journal.away_since_ms.get(node),
                answer_ms=self.inquiry.answer_ms(node),
                duplicate=duplicates.get(node),
                vitals=vitals.get(node),
            )
            for record in self._view.membership.present()
            for node in [record.node_id]
            for seat in [ring.placement.members.get(node) if ring.placement else None]
        ]

    async def _moving(self) -> Moving:
        placement = self._view.ring.placement
        if placement is None or not placement.targets:
            return Moving()
        # A node that delays the status is named as slow; the verdict does not wait for it.
        with suppress(TimeoutError, DynamoError):
            async with asyncio.timeout(ANSWER_S_MAX):
                status = await self.moves.get()
            return Moving(
                partitions=len(status.moves),
                waits={wait.node: wait.reason for wait in status.waits},
                lacks_majority=status.majority.reached < status.majority.needed,
            )
        return Moving(partitions=len(placement.targets))

    async def partitions(self) -> Partitions:
        """The nodes of each partition."""
        return partitions_of(self._view.ring, self._n_val(), self._count(), self._view.reachable)

    async def history(self) -> History:
        """The last half hour."""
        now_ms = self._wall_ms()
        steps = await self.inquiry.ask("history", list[NodeStep])
        return history_of(steps, self._journal.events, now_ms)

    async def traffic(self) -> Traffic:
        """Hot keys, and slow and failed requests."""
        now_ms = self._wall_ms()
        return traffic_of(await self.inquiry.ask("traffic", NodeTraffic), now_ms)

    async def copies(self, key: bytes, properties: Properties) -> KeyCopies:
        """All copies of an encoded key. Unlike a read, this repairs nothing."""
        return copies_of(
            await self.inquiry.ask("copies", list[Excerpt], key),
            self._view.route(key, properties.n_val, sloppy=properties.read_quorum().sloppy),
            properties.conflicts,
            key_hash=hash_of(key),
            partition=self._view.ring.partition_of(key),
        )
