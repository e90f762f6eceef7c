"""Damaged placements, promises and progress reports are either rejected or safe to use."""

import contextlib
import random
from dataclasses import replace

import msgpack
import pytest

from dynamo.core.cluster.placement import EPOCH_MAX, PlacementMember, decode_placement
from dynamo.core.cluster.replica_counts import ReplicaCount
from dynamo.core.cluster.ring import ring_of
from dynamo.core.rebalancing.paxos import (
    AcceptorState,
    Ballot,
    decode_acceptor_state,
    encode_acceptor_state,
)
from dynamo.core.rebalancing.rebalance_progress import (
    ClusterRebalanceProgress,
    RebalanceProgress,
    decode_progress,
    encode_progress,
)
from dynamo.core.rebalancing.report import rebalance_status_of
from dynamo.core.rebalancing.transitions import begin_rebalance
from dynamo.errors import CodecError
from tests.unit.core.rebalancing.clusters import SEAT, TYPE, initial_placement, seats, surveyed
from tests.unit.core.rebalancing.sizes import seeds

PLACEMENT = begin_rebalance(initial_placement(3, "ab", partitions=8), seats(4, "ab"))
GOSSIP_RECORD = PLACEMENT.to_gossip_record()
PROMISES = AcceptorState(7, Ballot(9, "n2"), Ballot(8, "n1"), b"value")
PROGRESS = RebalanceProgress(epoch=2, seat=SEAT, copied=frozenset([1, 5]), copy_s=0.5, obstacle="é")


def use_placement(record):
    placement = decode_placement(record)
    rebalance_status_of(surveyed(placement))
    for partition in range(8):
        assert ring_of(placement).preference_list(partition, 3).primaries


def use_progress(data):
    status = rebalance_status_of(
        ClusterRebalanceProgress(PLACEMENT, dict.fromkeys(seats(5), decode_progress(data)))
    )
    assert status.bytes_left >= 0


@pytest.mark.parametrize(
    ("data", "use"),
    [
        (GOSSIP_RECORD.body, lambda data: use_placement(GOSSIP_RECORD._replace(body=data))),
        (GOSSIP_RECORD.version, lambda data: use_placement(GOSSIP_RECORD._replace(version=data))),
        (
            encode_acceptor_state(PROMISES),
            lambda data: decode_acceptor_state(data).next_ballot("n1"),
        ),
        (encode_progress(PROGRESS), use_progress),
    ],
    ids=["placement", "version", "promises", "progress"],
)
def test_damaged_input_raises_only_codec_error(data, use):
    use(data)
    for wrong in data + b"\0", b"\x91" * 100_000, *(data[:end] for end in range(len(data))):
        with pytest.raises(CodecError):
            use(wrong)
    rng = random.Random(1)
    for _ in seeds(500):
        at = rng.randrange(len(data))
        with contextlib.suppress(CodecError):
            use(data[:at] + rng.randbytes(1) + data[at + rng.choice([0, 1, 1, 1, 2]) :])


def test_acceptor_state_and_progress_round_trip():
    assert decode_acceptor_state(encode_acceptor_state(PROMISES)) == PROMISES
    assert decode_progress(encode_progress(PROGRESS)) == PROGRESS


@pytest.mark.parametrize(
    "wrong",
    [
        {"epoch": 1},
        {"epoch": EPOCH_MAX},
        {"born_ms": -1},
        {"changed": [1]},
        {"replicas": [()] * 8},
        {"replicas": [("n1", "n1")] * 8},
        {"targets": {8: ("n1",)}},
        {"targets": {}, "resizing": frozenset([0])},
        {"counts": {TYPE: ReplicaCount(0, 3)}},
        {"counts": {b"": ReplicaCount(3, 3)}},
        {"members": seats(4) | {"no name": SEAT}},
        {"members": seats(4) | {"n1": PlacementMember(weight=-1)}},
        {"members": seats(4) | {"n1": PlacementMember(state=9)}},
    ],
)
def test_inconsistent_placement_is_rejected(wrong):
    with pytest.raises(CodecError):
        decode_placement(replace(PLACEMENT, **wrong).to_gossip_record())


@pytest.mark.parametrize(
    "wrong",
    [
        {"epoch": -1},
        {"epoch": "7"},
        {"promised": (7, "n2")},
        {"accepted": (0, "")},
        {"value": "text"},
    ],
)
def test_invalid_acceptor_state_is_rejected(wrong):
    with pytest.raises(CodecError):
        decode_acceptor_state(msgpack.packb(PROMISES._replace(**wrong)))


@pytest.mark.parametrize(
    "wrong",
    [{"held_bytes": -1}, {"room_bytes": -1}, {"copy_s": float("nan")}, {"obstacle": "x" * 201}],
)
def test_progress_with_out_of_range_field_is_rejected(wrong):
    with pytest.raises(CodecError):
        decode_progress(encode_progress(replace(PROGRESS, **wrong)))


def test_placement_versions_order_by_growth_then_age_then_epoch():
    rising = [(False, 5, 9), (True, 7, 9), (True, 6, 255), (True, 6, 256)]
    versions = [
        replace(PLACEMENT, has_grown=has_grown, born_ms=born_ms, epoch=epoch)
        .to_gossip_record()
        .version
        for has_grown, born_ms, epoch in rising
    ]
    assert versions == sorted({*versions})
