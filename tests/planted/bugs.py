"""Planted bugs. While enabled, each replaces one product method with a faulty version.

The store promises much, and a check that cannot fail promises nothing. These are the mistakes that
stores of this kind have made. They work in a simulation, where `test_planted_bugs` shows for each
which rule finds it, and in a real node process (`python -m tests.planted`). The product itself has
no switch for them.
"""

import asyncio
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from random import Random
from typing import Any, Final

from msgspec import structs

from dynamo.core.buckets.properties import NO_OPTIONS, Properties, RequestOptions
from dynamo.core.cluster.gossip_records import GossipRecord, GossipRecordRegistry
from dynamo.core.cluster.ring import Route
from dynamo.core.encoding.codec import decode_value
from dynamo.core.ids import ACTOR_BYTES, NodeId
from dynamo.core.objects import conflicts
from dynamo.core.objects.dead_keys import is_dead
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.versioning.siblings import EMPTY, Context, ShortContext, Siblings
from dynamo.errors import Overloaded, QuorumError
from dynamo.node.anti_entropy import comparison
from dynamo.node.calls import DONE
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.peers.large_states import LargeStateTransfer
from dynamo.node.repair import handoff
from dynamo.node.replica.batches import BatchRequestHandler
from dynamo.node.replica.replica import Replica
from dynamo.node.requests.coordinator import Coordinator
from dynamo.node.requests.reads import read_repair
from dynamo.node.requests.writes import version_generator as minting
from dynamo.node.requests.writes.context_expansion import ContextExpander
from dynamo.node.requests.writes.version_generator import VersionGenerator
from dynamo.node.requests.writes.write_failures import WriteFailures
from dynamo.node.requests.writes.writer import Writer
from dynamo.node.stores.stores import Stores
from dynamo.node.tombstones.collector import TombstoneCollector
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.engine import OnCommit
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.objects import ObjectStore
from tests.planted.cluster_bugs import CLUSTER_BUGS
from tests.planted.condition_bugs import creation_checks_then_writes
from tests.planted.data_bugs import DATA_BUGS
from tests.planted.expiry_bugs import drops_by_time, shortest_ttl_counts, trusts_its_own_clock
from tests.planted.healing_bugs import waits_only_for_the_coordinators_copy
from tests.planted.object_transaction_bugs import every_fifth_commit_omits_a_write
from tests.planted.ordering_bugs import own_copy_ignored
from tests.planted.query_bugs import queries_find_expired_values
from tests.planted.replacing import Bug, Wrong, replaced
from tests.planted.request_bugs import REQUEST_BUGS
from tests.planted.transaction_bugs import every_fifth_apply_is_empty

COMMIT_S = 0.2
"""How long a real disk then takes. A flush here takes a few milliseconds, and whoever kills a node
hits so small a gap too seldom; a disk under load has gaps of this size."""


@contextmanager
def acknowledges_before_commit() -> Iterator[None]:
    """A node answers when a write is on its way to the disk, be it a peer's or its own."""

    def wrong_put(right: Wrong) -> Wrong:
        def put(replica: Replica, request: object, respond: Wrong) -> None:
            right(replica, request, lambda reply: None)
            respond(DONE)

        return put

    def wrong_write(right: Wrong) -> Wrong:
        def write(objects: ObjectStore, writes: object, on_done: OnCommit) -> list[bytes]:
            states: list[bytes] = right(objects, writes, lambda error: None)
            asyncio.get_running_loop().call_soon(on_done, None)
            return states

        return write

    def slow_disk(right: Wrong) -> Wrong:
        def write(engine: LmdbEngine, group: object) -> object:
            time.sleep(COMMIT_S)
            return right(engine, group)

        return write

    with (
        replaced(Replica, "put", wrong_put),
        replaced(BatchRequestHandler, "put", wrong_put),
        replaced(ObjectStore, "write_batch", wrong_write),
        replaced(LmdbEngine, "_write", slow_disk),
    ):
        yield


@contextmanager
def keeps_hints_in_memory() -> Iterator[None]:
    """Hints are gone with the process."""

    def wrong(right: Wrong) -> Wrong:
        def init(hints: HintStore, _engine: object, *args: Any, **options: Any) -> None:
            right(hints, MemoryEngine(SimulatedDisk()), *args, **options)

        return init

    with replaced(HintStore, "__init__", wrong):
        yield


@contextmanager
def counts_stand_ins_in_strict_mode() -> Iterator[None]:
    """Whoever takes a write counts, whether it may stand in or not."""

    def wrong_route(right: Wrong) -> Wrong:
        def route(view: ClusterView, key: bytes, n: int, *, sloppy: bool) -> Route:
            found: Route = right(view, key, n, sloppy=True)
            return found

        return route

    def wrong_stand_ins(right: Wrong) -> Wrong:
        def stand_ins(it: Writer, key: bytes, quorum: WriteQuorum) -> list[NodeId]:
            found: list[NodeId] = right(it, key, replace(quorum, sloppy=True))
            return found

        return stand_ins

    with (
        replaced(ClusterView, "route", wrong_route),
        replaced(Writer, "_stand_ins", wrong_stand_ins),
    ):
        yield


@contextmanager
def merges_by_wall_clock() -> Iterator[None]:
    """Of concurrent values the newest by the clock on the wall stays."""

    def wrong(right: Wrong) -> Wrong:
        def merge(mine: Siblings, other: Siblings) -> Siblings:
            merged: Siblings = right(mine, other)
            if merged is mine or merged is other or len(merged) < 2:
                return merged
            newest, _ = max(merged.dots(), key=lambda entry: decode_value(entry[1]).modified_at_ms)
            return Siblings(
                entries={
                    actor: (
                        counter,
                        values[: counter - newest.counter + 1] if actor == newest.actor else (),
                    )
                    for actor, (counter, values) in merged.entries.items()
                }
            )

        return merge

    with replaced(Siblings, "merge", wrong):
        yield


@contextmanager
def reuses_dots_after_a_restart() -> Iterator[None]:
    """A node mints as the actor that it was before, whatever became of its disk."""

    def wrong(right: Wrong) -> Wrong:
        def init(holdings: Stores, ctx: NodeContext, *others) -> None:
            right(holdings, ctx, *others)
            always = Random(f"the actor of {ctx.me}").randbytes(ACTOR_BYTES)
            dot_generator = holdings.objects.dot_generator
            dot_generator._draw_actor = lambda: always
            dot_generator.renew_actor()

        return init

    with replaced(Stores, "__init__", wrong):
        yield


@contextmanager
def drops_hints_before_they_are_confirmed() -> Iterator[None]:
    """A hint goes when it was sent, whatever its target answers, or if it does not."""

    def wrong(_: Wrong) -> Wrong:
        return lambda reply: handoff.DeliveryOutcome.DELIVERED

    with replaced(handoff, "_outcome_of", wrong):
        yield


@contextmanager
def collects_tombstones_early() -> Iterator[None]:
    """A node collects a deleted key soon after it has stored the tombstone, whoever else has it."""

    def wrong(_: Wrong) -> Wrong:
        async def step(it: TombstoneCollector) -> None:
            for partition in it._store.partitions_with_entries():
                for key, *_ in it._store.page(partition, b"", 1000)[0]:
                    state = it._objects.newest_state(key)
                    if state is not None and is_dead(state, 0):
                        with suppress(Overloaded):  # the next round tries again
                            it._objects.collect_dead_objects(
                                [key], lambda *_: True, lambda error: None
                            )
            await asyncio.sleep(1.0)

        return step

    with replaced(TombstoneCollector, "scan_and_sleep", wrong):
        yield


@contextmanager
def compares_counts_of_keys() -> Iterator[None]:
    """An exchange takes two listings of the same length for equal."""

    def wrong(right: Wrong) -> Wrong:
        def differences(ours: dict[bytes, int], theirs: dict[bytes, int]) -> list[object]:
            found: list[object] = right(ours, theirs)
            return [] if len(ours) == len(theirs) else found

        return differences

    with replaced(comparison, "_differences", wrong):
        yield


@contextmanager
def repairs_with_the_older_state() -> Iterator[None]:
    """A read sends replicas that are behind a state from before the newest writes."""

    def wrong(right: Wrong) -> Wrong:
        def encode(state: Siblings) -> bytes:
            older = {
                actor: (counter - 1, values[1:])
                for actor, (counter, values) in state.entries.items()
                if counter > 1
            }
            encoded: bytes = right(Siblings(entries=older))
            return encoded

        return encode

    with replaced(read_repair, "encode_siblings", wrong):
        yield


@contextmanager
def ignores_contexts() -> Iterator[None]:
    """Every write is stored as one whose client was shown nothing."""

    def wrong(right: Wrong) -> Wrong:
        def put(
            it: Coordinator, key: object, value: object, _: object, *args: Any, **o: Any
        ) -> Any:
            return right(it, key, value, None, *args, **o)

        return put

    with replaced(Coordinator, "put", wrong):
        yield


@contextmanager
def names_every_actor_in_contexts() -> Iterator[None]:
    """A context grows with every restart of a coordinator, until it fits no header."""
    with replaced(Siblings, "context", lambda _: Siblings.version_vector):
        yield


@contextmanager
def forgets_what_heads_replaced() -> Iterator[None]:
    """A context that names only the heads of a key's history covers no more than these."""

    def wrong(_: Wrong) -> Wrong:
        async def expand(_it: object, _key: bytes, heads: ShortContext, *_: object) -> Context:
            return dict(heads)

        return expand

    with replaced(ContextExpander, "expand", wrong):
        yield


@contextmanager
def calls_timeouts_definite() -> Iterator[None]:
    """A write that times out waiting for a quorum is reported as a definite failure."""

    def wrong(right: Wrong) -> Wrong:
        def with_cause(failures: object, error: QuorumError, replies: object) -> QuorumError:
            definite = QuorumError(error.what, needed=error.needed, got=error.got, definite=True)
            return right(failures, definite, replies)

        return with_cause

    def always(_: Wrong) -> Wrong:
        return lambda minting, key, state: True

    with (
        replaced(WriteFailures, "with_cause", wrong),
        replaced(VersionGenerator, "discard_unsent", always),
    ):
        yield


@contextmanager
def gossip_revives_the_removed() -> Iterator[None]:
    """What is heard last is believed, not what is newest."""

    def wrong(_: Wrong) -> Wrong:
        def joined(registry: GossipRecordRegistry, record: GossipRecord) -> GossipRecord:
            return record

        return joined

    with replaced(GossipRecordRegistry, "join_with_known", wrong):
        yield


@contextmanager
def deletes_by_a_majority() -> Iterator[None]:
    """A delete needs a majority, whatever its bucket asks of writes."""

    def wrong(_: Wrong) -> Wrong:
        def delete_quorums(
            properties: Properties, asked: RequestOptions = NO_OPTIONS
        ) -> tuple[ReadQuorum, WriteQuorum]:
            majority = structs.replace(asked, r="quorum", w="quorum", dw="quorum")
            return properties.read_quorum(majority), properties.write_quorum(majority)

        return delete_quorums

    with replaced(Properties, "delete_quorums", wrong):
        yield


@contextmanager
def last_write_ignores_contexts() -> Iterator[None]:
    """Where the last write wins, only what its coordinator holds is replaced."""

    def wrong(right: Wrong) -> Wrong:
        def against(held: Siblings, value: bytes, context: Context, policy: Conflicts) -> Any:
            is_last = policy is Conflicts.LAST_WRITE_WINS
            return right(held, value, {} if is_last else context, policy)

        return against

    with (
        replaced(conflicts, "apply_conflict_policy", wrong),
        replaced(minting, "apply_conflict_policy", wrong),
    ):
        yield


@contextmanager
def overwrites_pile_up_in_an_outage() -> Iterator[None]:
    """Who coordinates a write without a copy of the key does not look at the hints it keeps."""

    def wrong(_: Wrong) -> Wrong:
        return lambda holdings, key: EMPTY

    with replaced(Stores, "merged_copy_and_hints", wrong):
        yield


@contextmanager
def sends_large_states_whole() -> Iterator[None]:
    """A state goes in one message, also where it is larger than a message may be."""

    def wrong(_: Wrong) -> Wrong:
        return lambda transfer, state: True

    with replaced(LargeStateTransfer, "fits_one_message", wrong):
        yield


BUGS: Final[Mapping[str, Bug]] = {
    bug.__name__: bug
    for bug in (
        acknowledges_before_commit,
        keeps_hints_in_memory,
        counts_stand_ins_in_strict_mode,
        merges_by_wall_clock,
        reuses_dots_after_a_restart,
        drops_hints_before_they_are_confirmed,
        collects_tombstones_early,
        compares_counts_of_keys,
        repairs_with_the_older_state,
        ignores_contexts,
        names_every_actor_in_contexts,
        forgets_what_heads_replaced,
        calls_timeouts_definite,
        gossip_revives_the_removed,
        deletes_by_a_majority,
        last_write_ignores_contexts,
        overwrites_pile_up_in_an_outage,
        sends_large_states_whole,
        drops_by_time,
        trusts_its_own_clock,
        shortest_ttl_counts,
        own_copy_ignored,
        creation_checks_then_writes,
        queries_find_expired_values,
        waits_only_for_the_coordinators_copy,
        every_fifth_apply_is_empty,
        every_fifth_commit_omits_a_write,
        *CLUSTER_BUGS,
        *DATA_BUGS,
        *REQUEST_BUGS,
    )
}
"""By name, as `python -m tests.planted NAME serve ...` wants it."""
