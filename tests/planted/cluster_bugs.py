"""Bugs that real stores have had, and that only clients of a whole cluster can see.

They are for the lab: each must be convicted by one of its experiments. They are planted as those of
`bugs.py` are.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, Final
from zlib import crc32

from dynamo.api.objects import ObjectService
from dynamo.core.cluster.route_rules import ALL_SLOTS, COMPLETE, QuorumRules
from dynamo.core.objects import conflicts
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum
from dynamo.core.quorums.tally import QuorumVerdict, ReadTally
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import ConditionFailed
from dynamo.node.anti_entropy.comparison import HashTreeRequestHandler
from dynamo.node.repair.handoff import Handoff
from dynamo.node.replica.replica import Replica
from dynamo.node.requests.coordinator import Coordinator
from dynamo.node.requests.writes import write_batches
from dynamo.node.requests.writes.quorum_write import QuorumWrite
from dynamo.node.requests.writes.version_generator import PutChange
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.replicas import MISSING
from dynamo.storage import objects
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from tests.planted.replacing import Bug, Wrong, replaced

FORGETFUL_S: Final = 2.0
EVERY: Final = 500
ACTORS_MAX: Final = 3
LONG_BYTES: Final = 16 * 1024
DENIED: Final = 20


@contextmanager
def answers_reads_from_one_replica() -> Iterator[None]:
    """R is asked for, and the first answer is given (MongoDB, Elasticsearch: stale primaries)."""

    def wrong(right: Any) -> Any:
        def verdict(tally: ReadTally) -> QuorumVerdict:
            original: QuorumVerdict = right.fget(tally)
            return (
                QuorumVerdict.MET
                if original is QuorumVerdict.PENDING and tally.succeeded
                else original
            )

        return property(verdict)

    def wrong_choice(right: Wrong) -> Wrong:
        def rule_for(rules: QuorumRules, route: Any, quorum: Any) -> Any:
            rule = right(rules, route, quorum)
            if isinstance(quorum, ReadQuorum) and rule(ALL_SLOTS) is COMPLETE:
                return right(rules, route, ReadQuorum(n=quorum.n, r=1))
            return rule

        return rule_for

    with (
        replaced(ReadTally, "verdict", wrong),
        replaced(QuorumRules, "rule_for", wrong_choice),
    ):
        yield


@contextmanager
def counts_its_own_vote_twice() -> Iterator[None]:
    """A coordinator's own copy counts as the coordinator's and as a replica's."""

    def wrong(right: Wrong) -> Wrong:
        def on_reply(write: QuorumWrite, node: str, reply: object) -> None:
            if node == write.ctx.me and type(reply) is Done:
                write.tally.record_stand_in_asked("twin", None)
                write.tally.record_success("twin")
                write.stored_by.add("twin")
            right(write, node, reply)

        return on_reply

    with replaced(QuorumWrite, "on_reply", wrong):
        yield


@contextmanager
def knows_nothing_after_a_restart() -> Iterator[None]:
    """A replica answers "I hold nothing" until its log is replayed (Riak: vnodes that start)."""

    def wrong(right: Wrong) -> Wrong:
        def get(replica: Replica, key: bytes, *how: object) -> bytes:
            now_s = time.monotonic()
            since_s = replica.__dict__.setdefault("_first_asked_s", now_s)
            return MISSING if now_s - since_s < FORGETFUL_S else right(replica, key, *how)

        return get

    def one_by_one(_: Wrong) -> Wrong:
        return lambda replica, *asked: [*map(replica.own_copy, *asked)]

    with replaced(Replica, "_held", wrong), replaced(Replica, "own_copies", one_by_one):
        yield


@contextmanager
def drops_every_500th_write() -> Iterator[None]:
    """Now and then a write is acknowledged, and is nowhere."""
    count = 0

    def wrong(right: Wrong) -> Wrong:
        def begin(it: write_batches.WriteBatches, key_requests: list[Any]) -> None:
            nonlocal count
            for key_request in [
                key_request
                for key_request in key_requests
                if isinstance(key_request.change, PutChange)
            ]:
                count += 1
                if not count % EVERY:
                    key_request.attempt.written = it.writer.versions.state_without_local_copy(
                        key_request.change, lambda encoded: None
                    )
                    it.writer.versions.forget_detached_writes(key_request.encoded)
                    key_request.acks = key_request.write.required_acks
                    key_requests.remove(key_request)
                    it.finish([key_request])
            right(it, key_requests)

        return begin

    with replaced(write_batches.WriteBatches, "begin", wrong):
        yield


@contextmanager
def prunes_long_clocks() -> Iterator[None]:
    """Of a version with many actors the oldest are forgotten (Dynamo 4.4; Riak's pruning)."""

    def wrong(right: Wrong) -> Wrong:
        def encode(state: Siblings) -> bytes:
            entries = dict(state.entries)
            silent = sorted((c, a) for a, (c, values) in entries.items() if not values)
            while len(entries) > ACTORS_MAX and silent:
                del entries[silent.pop(0)[1]]
            encoded: bytes = right(Siblings(entries=entries))
            return encoded

        return encode

    with replaced(objects, "encode_siblings", wrong):
        yield


@contextmanager
def delivers_hints_to_a_neighbour() -> Iterator[None]:
    """A hint goes to the node after the one that it is for, and is forgotten."""

    def wrong(right: Wrong) -> Wrong:
        def receivers(it: Handoff, target: Any, key: bytes) -> tuple[Any, ...]:
            found: tuple[Any, ...] = right(it, target, key)
            others = sorted(it._view.reachable - {target, it._view.me})
            later = [node for node in others if node > target] or others
            return (later[0],) if found == (target,) and later else found

        return receivers

    with replaced(Handoff, "receivers", wrong):
        yield


@contextmanager
def forgets_the_context_of_a_delete() -> Iterator[None]:
    """A tombstone is stored beside what it was to delete."""

    def wrong(right: Wrong) -> Wrong:
        def put(it: Coordinator, key: Any, value: Any, context: Any, *args: Any, **o: Any) -> Any:
            return right(it, key, value, None if value.deleted else context, *args, **o)

        return put

    with replaced(Coordinator, "put", wrong):
        yield


@contextmanager
def dates_writes_by_the_second() -> Iterator[None]:
    """`last_write_wins` compares whole seconds; within one, a later write loses."""

    def wrong(right: Wrong) -> Wrong:
        def put(
            it: Coordinator,
            key: Any,
            value: Any,
            context: Any,
            quorum: Any,
            policy: Any,
            scope: Any,
            **o: Any,
        ) -> Any:
            if policy is Conflicts.LAST_WRITE_WINS:
                whole_s, rest_ms = divmod(value.modified_at_ms, 1000)
                value = replace(value, modified_at_ms=whole_s * 1000 + 999 - rest_ms)
            return right(it, key, value, context, quorum, policy, scope, **o)

        return put

    with (
        replaced(Coordinator, "put", wrong),
        replaced(conflicts, "_with_later_timestamp", lambda _: lambda state, value: value),
    ):
        yield


@contextmanager
def never_compares_the_last_partition() -> Iterator[None]:
    """Anti-entropy goes through all partitions but one."""

    def wrong(right: Wrong) -> Wrong:
        def shared_with(it: HashTreeRequestHandler, peer: Any, n: int) -> list[int]:
            return [p for p in right(it, peer, n) if p != it._view.ring.partitions - 1]

        return shared_with

    with replaced(HashTreeRequestHandler, "common_partitions_with", wrong):
        yield


@contextmanager
def checks_conditions_after_writing() -> Iterator[None]:
    """A write with `If-None-Match` or `If-Match` is stored, and then refused with 412."""

    def wrong(right: Wrong) -> Wrong:
        async def put(it: ObjectService, *args: Any, **options: Any) -> Any:
            try:
                return await right(it, *args, **options)
            except ConditionFailed:
                await right(it, *args, **{**options, "condition": None})
                raise

        return lambda it, *args, **options: (
            put(it, *args, **options) if options.get("condition") else right(it, *args, **options)
        )

    with replaced(ObjectService, "put", wrong):
        yield


@contextmanager
def cuts_long_values() -> Iterator[None]:
    """What is behind the first 16 KiB of a value is lost, and the write acknowledged."""

    def wrong(right: Wrong) -> Wrong:
        def put(it: Coordinator, key: Any, value: Any, *args: Any, **o: Any) -> Any:
            return right(it, key, replace(value, body=value.body[:LONG_BYTES]), *args, **o)

        return put

    with replaced(Coordinator, "put", wrong):
        yield


@contextmanager
def never_flushes() -> Iterator[None]:
    """What is acknowledged is in the page cache, which a killed process keeps."""

    def wrong(right: Wrong) -> Wrong:
        def init(engine: LmdbEngine, *args: Any, **options: Any) -> None:
            right(engine, *args, **{**options, "durability": "os"})

        return init

    with replaced(LmdbEngine, "__init__", wrong):
        yield


@contextmanager
def denies_one_key_in_20() -> Iterator[None]:
    """A filter says of some keys that they are not there (RocksDB, Cassandra: bloom filters)."""

    def wrong(right: Wrong) -> Wrong:
        def get(replica: Replica, key: bytes, *how: object) -> bytes:
            return MISSING if crc32(key) % DENIED == 0 else right(replica, key, *how)

        return get

    def one_by_one(_: Wrong) -> Wrong:
        return lambda replica, *asked: [*map(replica.own_copy, *asked)]

    with replaced(Replica, "_held", wrong), replaced(Replica, "own_copies", one_by_one):
        yield


CLUSTER_BUGS: Final[tuple[Bug, ...]] = (
    answers_reads_from_one_replica,
    counts_its_own_vote_twice,
    knows_nothing_after_a_restart,
    drops_every_500th_write,
    prunes_long_clocks,
    delivers_hints_to_a_neighbour,
    forgets_the_context_of_a_delete,
    dates_writes_by_the_second,
    never_compares_the_last_partition,
    checks_conditions_after_writing,
    cuts_long_values,
    never_flushes,
    denies_one_key_in_20,
)
