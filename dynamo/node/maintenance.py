"""Creates the background jobs of a node: handoff, anti-entropy, scrubbing, collecting deleted keys.

No client waits for them, so one pacer limits them all (`pacing.py`). They do not call each
other, but work on the same stores, so some can be switched off while the others continue.
"""

from collections.abc import Callable
from functools import partial
from typing import TypeVar

from dynamo.config import NodeConfig
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.chunks.upkeep import ChunkUpkeep
from dynamo.node.host import Host
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.pacing import Allowance, Pacer
from dynamo.node.part import Part
from dynamo.node.peers.put_batches import PutBatches
from dynamo.node.repair.handoff import Handoff
from dynamo.node.repair.hint_expiry import HintExpiry
from dynamo.node.repair.scrubber import Scrubber
from dynamo.node.requests.writes.version_generator import VersionGenerator
from dynamo.node.space.evictor import Evictor
from dynamo.node.space.reclaimer import SpaceReclaimer
from dynamo.node.space.victims import Victims
from dynamo.node.stores import Stores
from dynamo.node.sync.anti_entropy import AntiEntropy
from dynamo.node.sync.comparison import TreeAnswers
from dynamo.node.sync.divergence import DivergenceChecker
from dynamo.node.sync.orphans import Orphans
from dynamo.node.sync.state_puller import StatePuller
from dynamo.node.tasks import Tasks
from dynamo.node.tombstones.answers import TombstoneAnswers
from dynamo.node.tombstones.collector import TombstoneCollector
from dynamo.node.tombstones.expired import Expired
from dynamo.node.tombstones.questions import Questions
from dynamo.node.tombstones.rounds import ClockRounds
from dynamo.storage.tombstones import KeyList

_Collector = TypeVar("_Collector", bound=TombstoneCollector)


class Maintenance:
    """The background jobs of this node, and its answers to those of other nodes.

    Attributes:
        parts: all parts that are switched on.
        pacer: limits the rate of background work.
        pulling: fetches keys from other nodes.
        handoff: delivers hints.
        anti_entropy: compares this node with others.
        orphans: drops keys of which this node is no replica.
        scrubbing: checks the disk.
        tombstones: collects deleted keys.
        expired: collects expired keys.
        divergence: reports whether all replicas are equal.
    """

    def __init__(
        self,
        view: ClusterView,
        stores: Stores,
        host: Host,
        tasks: Tasks,
        passed_ms: Callable[[], int],
        config: NodeConfig,
        *,
        is_serving: Callable[[], bool],
        versions: VersionGenerator,
        chunks: ChunkCopier,
        keep_moved_s: float,
        settle_s: float,
    ) -> None:
        """Create the jobs without starting them.

        Args:
            view: the cluster.
            stores: the data on the node's disk.
            host: clocks, randomness, messages and counters.
            tasks: own the background tasks.
            passed_ms: the cluster time that has surely passed; expired keys are collected by it.
            config: switches and intervals.
            is_serving: whether the node has joined and can serve.
            versions: has the detached writes.
            chunks: copies the chunks of large collections.
            keep_moved_s: how long copies are kept after they have moved to other nodes.
            settle_s: time after which nothing that was begun or sent can have an effect any more.
        """
        send, counters, rng = host.send, host.counters, host.rng
        clock_s, wall_ms = host.clock_s, host.wall_ms
        call_timeout_s = config.replica_timeout_s
        self.pacer = Pacer(
            clock_s,
            p99_s_min=config.foreground_p99_ms_min / 1000,
            p99_s_max=config.foreground_p99_ms_max / 1000,
            wall_ms=wall_ms,
        )
        self.pulling = StatePuller(
            stores.objects,
            send,
            self.pacer,
            call_timeout_s=call_timeout_s,
            message_bytes_max=config.siblings_bytes_max,
            chunks=chunks,
        )
        self.handoff = Handoff(
            view,
            stores.hints,
            PutBatches(view.me, send, state_bytes_max=config.siblings_bytes_max).send,
            self.pacer,
            tasks,
            counters,
            serving=is_serving,
            delivers=config.hinted_handoff,
            interval_s=config.handoff_interval_s,
            replica_timeout_s=call_timeout_s,
        )
        hint_expiry = HintExpiry(
            view,
            stores.hints,
            send,
            self.pacer,
            tasks,
            clock_s,
            wall_ms,
            delivers=config.hinted_handoff,
            interval_s=config.handoff_interval_s,
            replica_timeout_s=call_timeout_s,
            hint_age_s_max=config.hint_age_s_max,
        )
        tree_answers = TreeAnswers(view, stores.trees, counters, stores.inflow)
        self.anti_entropy = AntiEntropy(
            view,
            stores.trees,
            tree_answers,
            stores.objects,
            self.pulling,
            send,
            self.pacer,
            counters,
            rng,
            is_serving=is_serving,
            interval_s=config.anti_entropy_interval_s,
            call_timeout_s=call_timeout_s,
        )
        self.orphans = Orphans(
            view,
            stores.trees,
            stores.objects,
            host,
            self.pacer,
            keep_s=keep_moved_s,
            call_timeout_s=call_timeout_s,
            page_bytes_max=self.pulling.page_bytes_max,
        )
        self.scrubbing = Scrubber(
            stores.trees, stores.objects, self.pacer, partitions=view.ring.partitions
        )
        upkeep = ChunkUpkeep(view, stores.objects, send, self.pacer, call_timeout_s=call_timeout_s)
        self.scrubbing.on_object.append(upkeep.check)
        rounds = ClockRounds(
            view,
            send,
            is_needed=lambda: stores.deleted.held > 0 or stores.deleted.expiring.held > 0,
            settle_s=settle_s,
            call_timeout_s=call_timeout_s,
        )

        def collector(kind: type[_Collector], listed: KeyList) -> _Collector:
            return kind(
                view,
                listed,
                stores.objects,
                stores.watch,
                rounds,
                partial(Questions, view, send, call_timeout_s=call_timeout_s),
                self.pacer,
                Allowance(clock_s, lambda: listed.stored, units_each=2.0, spread_s=3 * settle_s),
                counters,
                passed_ms,
                collects=config.tombstone_collection,
            )

        self.tombstones = collector(TombstoneCollector, stores.deleted)
        self.expired = collector(Expired, stores.deleted.expiring)
        self.divergence = DivergenceChecker(
            view, stores.trees, send, rng, call_timeout_s=call_timeout_s
        )
        tombstone_answers = TombstoneAnswers(
            view,
            stores.objects,
            stores.hints,
            stores.trees,
            stores.watch,
            passed_ms,
            forget_detached=versions.forget,
            has_detached=versions.has_detached,
        )
        victims = Victims(view, stores, passed_ms, rng)
        replacing = Evictor(view, stores, host, victims, call_timeout_s)
        self.parts: list[Part] = [
            self.pacer,
            self.handoff,
            hint_expiry,
            self.scrubbing,
            upkeep,
            tree_answers,
            tombstone_answers,
            self.pulling,
            self.orphans,
            self.expired,
            SpaceReclaimer(stores, host, hint_expiry, victims, replacing, is_serving),
        ]
        if config.anti_entropy:
            self.parts.append(self.anti_entropy)
        if config.tombstone_collection:
            self.parts += [rounds, self.tombstones]
