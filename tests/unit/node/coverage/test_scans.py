"""Scanning one partition across replicas that diverge or fail."""

import asyncio
import functools
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import count, islice

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.ids import NodeId
from dynamo.core.queries.query import Completeness
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum
from dynamo.errors import (
    DeadlineExceeded,
    DynamoError,
    PeerLost,
    QuorumError,
    StaleEpoch,
    StorageError,
)
from dynamo.node.coverage import replica_scans, scans
from dynamo.node.coverage.scans import ListingContext, PartitionScan
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.rpc.messages.coverage import KeysPage, ListKeys
from dynamo.storage.hints.hint_format import hint_storage_key
from tests.unit.core.cluster.rings import moving, ring_in_order
from tests.unit.node.replicas import N1, N2, N3, N4, N5
from tests.unit.storage.samples import key

NODES = (N1, N2, N3, N4, N5)
RING = ring_in_order(NODES, 8)
PREFIX = key(b"k")[:-1]


def _of_the_first_partition(names):
    return (encoded for encoded in map(key, names) if RING.partition_of(encoded) == 0)


NAMES = [
    *islice(_of_the_first_partition(b"%d" % number for number in count()), 6),
    *islice(_of_the_first_partition(b"k" * 600 + b"%d" % number for number in count()), 4),
]
"""The storage keys of long ones are in the order of their digests."""

Copy = Mapping[bytes, bool]
"""Keys, and whether they are live."""


@dataclass
class Others:
    """Answers soon, from what each node holds, for as long as it does.

    Attributes:
        copies: what each node holds, of its own or of hints.
        answers_left: how many pages each gives before it fails; missing: as many as it takes.
        failure: what whoever fails answers.
        asked: all requests.
    """

    copies: Mapping[NodeId, Copy]
    answers_left: dict[NodeId, int] = field(default_factory=dict)
    failure: DynamoError = field(default_factory=lambda: PeerLost("gone"))
    asked: list[tuple[NodeId, ListKeys]] = field(default_factory=list)

    def send(self, node, request, timeout_s, on_reply):
        assert isinstance(request, ListKeys)
        assert timeout_s > 0
        self.asked.append((node, request))
        left = self.answers_left.get(node, 1)
        if node in self.answers_left:
            self.answers_left[node] = left - 1
        reply = _page(self.copies.get(node, {}), request) if left > 0 else self.failure
        asyncio.get_running_loop().call_soon(on_reply, node, reply)


def _page(copy, request):
    """A page as a replica answers it: long hints stand in another order than long objects."""
    target = NodeId(request.stands_in_for)
    order = (
        functools.partial(hint_storage_key, target, 0) if target else replica_scans.merge_sort_key
    )
    behind = order(request.after) if request.after else b""
    mine = (name for name in copy if RING.partition_of(name) == request.partition)
    rest = sorted((name for name in mine if order(name) > behind), key=order)
    some = rest[: request.limit]
    return KeysPage(
        [name for name in some if copy[name]],
        [name for name in some if not copy[name]],
        some[-1] if len(rest) > len(some) else b"",
    )


def coverage(
    others,
    *,
    reachable=NODES,
    quorum=None,
    clock_s=lambda: 0.0,
    completeness=None,
):
    view = ClusterView(N1, 8, PropertyRegistry({}, {}))
    view.ring = RING
    view.reachable = set(reachable)
    return ListingContext(
        view,
        others.send,
        clock_s,
        prefix=PREFIX,
        quorum=quorum or ReadQuorum(n=3, r=2),
        conflicts=Conflicts.SIBLINGS,
        buckets_only=False,
        deadline_s=10.0,
        replica_timeout_s=1.0,
        completeness=completeness,
    )


async def scan_keys(scan):
    """All that a scan tells: live keys, contested keys."""
    live = []
    contested = []
    while not scan.ended:
        some = await scan.read_next_keys()
        live += some.live
        contested += some.contested
    assert len({*live, *contested}) == len(live) + len(contested), "a key was listed twice"
    return sorted(live), sorted(contested)


COPIES = st.dictionaries(st.sampled_from(NAMES), st.booleans())


@settings(max_examples=150, deadline=None)
@given(
    one=COPIES,
    other=COPIES,
    limit=st.integers(1, 4),
    reachable=st.sampled_from([NODES, (N1, N2, N5), (N1, N5), (N4, N5)]),
)
async def test_scan_merges_two_replicas_without_duplicates(one, other, limit, reachable):
    """Whoever they are: this node before others, primaries before stand-ins."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scans, "PAGE_KEYS", limit)
        first, second = sorted(reachable)[:2]
        others = Others({first: one, second: other})
        context = coverage(others, reachable=reachable, completeness=Completeness())
        found = await scan_keys(PartitionScan(0, context))
    assert context.is_partial == (N2 not in reachable)
    both = [*one.items(), *other.items()]
    live = {name for name, is_live in both if is_live}
    dead = {name for name, is_live in both if not is_live}
    assert found == (sorted(live - dead), sorted(live & dead))
    assert {node for node, _ in others.asked} == {first, second}


@settings(max_examples=150, deadline=None)
@given(
    copy=COPIES,
    limit=st.integers(1, 3),
    answers_left=st.dictionaries(st.sampled_from((N1, N2, N3)), st.integers(0, 5), max_size=1),
)
async def test_scan_fails_over_to_next_replica(copy, limit, answers_left):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scans, "PAGE_KEYS", limit)
        others = Others(dict.fromkeys((N1, N2, N3), copy), answers_left)
        found = await scan_keys(PartitionScan(0, coverage(others)))
    assert found == (sorted(name for name, is_live in copy.items() if is_live), [])


async def test_stand_in_is_queried_only_for_missing_primary():
    others = Others({})
    await scan_keys(
        PartitionScan(0, coverage(others, reachable=(N1, N4, N5), completeness=Completeness()))
    )
    assert [(node, request.stands_in_for) for node, request in others.asked] == [
        (N1, ""),
        (N4, "n2"),
        (N5, "n3"),
    ]


@pytest.mark.parametrize(
    ("quorum", "reachable", "what", "got"),
    [
        (ReadQuorum(n=3, r=2, sloppy=False), (N1, N4, N5), "R", 1),
        (ReadQuorum(n=3, r=2), (N4,), "R", 0),
        (ReadQuorum(n=3, r=1, pr=2), (N1, N4, N5), "R", 1),
        (ReadQuorum(n=3, r=3), (), "R", 0),
    ],
)
async def test_scan_fails_before_sending_with_too_few_replicas(quorum, reachable, what, got):
    others = Others({})
    with pytest.raises(QuorumError) as caught:
        PartitionScan(0, coverage(others, reachable=reachable, quorum=quorum)).begin()
    assert (caught.value.what, caught.value.got, caught.value.definite) == (what, got, True)
    assert others.asked == []


async def test_scan_fails_if_too_many_replicas_fail():
    others = Others({}, {N1: 0, N2: 0})
    with pytest.raises(QuorumError):
        await scan_keys(PartitionScan(0, coverage(others)))


async def test_quorum_error_includes_replica_errors():
    others = Others({}, dict.fromkeys(NODES, 0), StorageError("the disk is on fire"))
    with pytest.raises(QuorumError) as caught:
        await scan_keys(PartitionScan(0, coverage(others, reachable=(N1, N2))))
    assert caught.value.reason == "n1: the disk is on fire; n2: the disk is on fire"


async def test_failed_replica_is_skipped_for_next_partition():
    others = Others({}, {N2: 0})
    of_all = coverage(others)
    await scan_keys(PartitionScan(0, of_all))
    others.asked.clear()
    await scan_keys(PartitionScan(0, of_all))
    assert [node for node, _ in others.asked] == [N1, N3]


async def test_scan_raises_after_deadline():
    now_s = 0.0
    scan = PartitionScan(
        0, coverage(Others({N1: dict.fromkeys(NAMES, True)}), clock_s=lambda: now_s)
    )
    now_s = 10.0
    with pytest.raises(DeadlineExceeded):
        await scan.read_next_keys()


@pytest.mark.parametrize(
    "reply",
    [
        KeysPage([key(b"k", b"elsewhere")], [], b""),
        KeysPage([PREFIX], [], b""),
        KeysPage([], [PREFIX + b"k" * 9000], b""),
        KeysPage([key(b"%d" % number) for number in range(501)], [], b""),
        KeysPage([], [], b"\x00"),
    ],
)
@pytest.mark.parametrize("reachable", [NODES, (N1, N4, N5)])
async def test_invalid_reply_counts_as_failure(reply, reachable):
    others = Others({node: {NAMES[0]: True} for node in NODES})

    def send(node, request, timeout_s, on_reply):
        if node in (N2, N4):
            on_reply(node, reply)
        else:
            others.send(node, request, timeout_s, on_reply)

    of_all = coverage(others, reachable=reachable, completeness=Completeness())
    of_all.send = send
    assert await scan_keys(PartitionScan(0, of_all)) == ([NAMES[0]], [])
    assert of_all.failed


async def test_stand_in_fails_if_hints_exceed_limit(monkeypatch):
    monkeypatch.setattr(replica_scans, "HINTED_BYTES_MAX", 1000)
    others = Others({N4: dict.fromkeys(NAMES, True)})
    context = coverage(others, reachable=(N1, N4), completeness=Completeness())
    assert await scan_keys(PartitionScan(0, context)) == ([], [])
    assert context.failed == {N4}


async def test_local_hint_scan_yields_to_event_loop(monkeypatch):
    monkeypatch.setattr(scans, "PAGE_KEYS", 1)
    copy = dict.fromkeys(NAMES, True)
    turns = asked_in_this_turn = most = 0

    def turn():
        nonlocal turns, asked_in_this_turn
        turns, asked_in_this_turn = turns + 1, 0
        if turns < 1000:
            asyncio.get_running_loop().call_soon(turn)

    def send(node, request, timeout_s, on_reply):
        nonlocal asked_in_this_turn, most
        assert isinstance(request, ListKeys)
        asked_in_this_turn += 1
        most = max(most, asked_in_this_turn)
        on_reply(node, _page(copy, request))

    of_all = coverage(Others({}), reachable=(N1, N4), completeness=Completeness())
    of_all.send = send
    turn()
    assert await scan_keys(PartitionScan(0, of_all)) == (sorted(NAMES), [])
    assert most <= 4


async def test_full_page_of_disputed_keys_is_accepted(monkeypatch):
    monkeypatch.setattr(scans, "PAGE_KEYS", len(NAMES))

    def send(node, request, timeout_s, on_reply):
        in_order = sorted(NAMES, key=replica_scans.merge_sort_key)
        asyncio.get_running_loop().call_soon(on_reply, node, KeysPage(in_order, in_order, b""))

    of_all = coverage(Others({}))
    of_all.send = send
    assert await scan_keys(PartitionScan(0, of_all)) == ([], sorted(NAMES))


def while_moving(others):
    """A strict coverage of partitions that move from n1, n2 and n3 to n1, n4 and n5."""
    of_all = coverage(others, quorum=ReadQuorum(n=3, r=2, sloppy=False))
    of_all.view.ring = moving(RING, (N1, N4, N5))
    return of_all


@pytest.mark.parametrize("holders", [(N2, N3), (N4, N5)])
@pytest.mark.parametrize("failing", NODES)
async def test_scan_during_rebalance_lists_keys_from_either_replica_set(holders, failing):
    others = Others(dict.fromkeys(holders, dict.fromkeys(NAMES, True)), {failing: 0})
    assert await scan_keys(PartitionScan(0, while_moving(others))) == (sorted(NAMES), [])


@pytest.mark.parametrize("failing", [(N2, N3), (N4, N5)])
async def test_scan_during_rebalance_needs_quorum_in_each_replica_set(failing):
    with pytest.raises(QuorumError) as caught:
        await scan_keys(PartitionScan(0, while_moving(Others({}, dict.fromkeys(failing, 0)))))
    assert (caught.value.got, caught.value.needed) == (1, 2)


async def test_scan_resumes_on_new_replicas_after_stale_epoch(monkeypatch):
    monkeypatch.setattr(scans, "PAGE_KEYS", 3)
    copies = dict.fromkeys(NODES, dict.fromkeys(NAMES, True))
    others = Others(copies, {N1: 1, N2: 1}, StaleEpoch("moved"))
    of_all = coverage(others)
    scan = PartitionScan(0, of_all)

    def send(*message):
        others.send(*message)
        of_all.view.ring = ring_in_order((N5, N4, N3), 8)

    of_all.send = send
    assert await scan_keys(scan) == (sorted(NAMES), [])
    assert {node for node, _ in others.asked} == {N1, N2, N4, N5}


@pytest.mark.parametrize("reachable", [(N1, N2), (N2, N3), (N3, N4), (N4, N5)])
async def test_only_partial_scan_accepts_any_two_nodes_during_rebalance(reachable):
    of_all = while_moving(Others({reachable[1]: dict.fromkeys(NAMES, True)}))
    of_all.view.reachable = set(reachable)
    of_all.quorum = ReadQuorum(n=3, r=2)
    with pytest.raises(QuorumError):
        await scan_keys(PartitionScan(0, of_all))
    of_all.completeness = Completeness()
    assert await scan_keys(PartitionScan(0, of_all)) == (sorted(NAMES), [])


async def test_sloppy_scan_needs_quorum_in_each_reachable_replica_set():
    of_all = while_moving(Others({}, {N2: 0, N3: 0}))
    of_all.quorum = ReadQuorum(n=3, r=2)
    with pytest.raises(QuorumError):
        await scan_keys(PartitionScan(0, of_all))


async def test_new_replicas_alone_do_not_meet_pr():
    of_all = coverage(Others({}), reachable=NODES[1:], quorum=ReadQuorum(n=1, r=1, pr=1))
    of_all.view.ring = moving(RING, (N2, N3, N4))
    with pytest.raises(QuorumError) as caught:
        await scan_keys(PartitionScan(0, of_all))
    assert (caught.value.what, caught.value.got, caught.value.needed) == ("R", 0, 1)


async def test_scan_backs_off_while_placement_is_stale():
    of_all, asked = while_moving(Others({})), []

    def refuse(node, request, timeout_s, on_reply):
        asked.append(node)
        asyncio.get_running_loop().call_soon(on_reply, node, StaleEpoch("passed"))

    of_all.send = refuse
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(scan_keys(PartitionScan(0, of_all)), 1)
    assert 1 < asked.count(N1) <= 100
