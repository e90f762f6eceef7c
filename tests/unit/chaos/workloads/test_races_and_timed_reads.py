"""Workloads that depend on key placement, against a correct store."""

import itertools
from collections.abc import AsyncIterator
from random import Random

import pytest

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action, KeyPlacement, Operation
from chaos.errors import SettingError
from chaos.workloads.clients.lab_client import LabClient, LabRequestTarget, TrialRequests
from chaos.workloads.races import READS_AFTER, ReadWriteRaces
from chaos.workloads.timed_reads import TimedReads, format_lag_note
from chaos.workloads.traced import TracedRequests, parse_replica_times_s
from chaos.workloads.workload import PRELOAD
from tests.unit.chaos.little_store import little_store

MODE = ConsistencyMode(r=2, w=2, sloppy=False)
NODES = ("n1", "n2", "n3", "n4")


@pytest.fixture
def history() -> TrialRequests:
    return TrialRequests(itertools.count(0.0, 0.001).__next__)


@pytest.fixture
async def clients(history: TrialRequests) -> AsyncIterator[dict[str, LabClient]]:
    async with little_store() as store:
        urls = dict.fromkeys(NODES, store.url)
        async with (
            LabClient("w", "roaming", urls, history, 5.0) as writer,
            LabClient("r1", "roaming", urls, history, 5.0) as one,
            LabClient("r2", "roaming", urls, history, 5.0) as other,
        ):
            yield {"w": writer, "r1": one, "r2": other}


def placed(
    bucket: str, primaries: dict[str, tuple[str, ...]]
) -> dict[tuple[str, str], KeyPlacement]:
    return {
        (bucket, key): KeyPlacement(bucket=bucket, key=key, primaries=nodes, stand_ins=())
        for key, nodes in primaries.items()
    }


def of(history: TrialRequests, action: Action) -> list[Operation]:
    return [o for o in history.operations() if o.action is action and o.note != PRELOAD]


async def test_race_workload_writes_once_and_reads_from_other_primaries(
    clients: dict[str, LabClient], history: TrialRequests
) -> None:
    races = ReadWriteRaces(MODE, readers=("r1", "r2"), written_at="n2", keys=2)
    await races.prepare(clients)
    races.set_placements(placed(races.bucket, {"k0": ("n1", "n2", "n3"), "k1": ("n1", "n3", "n4")}))
    for _ in range(3):
        await races.run_step(clients["w"], Random(1), 0.0)
    [write] = of(history, Action.PUT)
    reads = of(history, Action.GET)
    assert (write.key, write.node) == ("k0", "n2")
    assert {(read.client, read.node) for read in reads} == {
        (reader, node) for reader in ("r1", "r2") for node in ("n1", "n3")
    }
    for reader in ("r1", "r2"):
        after = [o for o in reads if o.client == reader and o.invoked_s > write.returned_s]
        assert len(after) in (READS_AFTER - 1, READS_AFTER)
        assert after[-1].shown == (write.written,)


async def test_race_without_suitable_placement_is_rejected(clients: dict[str, LabClient]) -> None:
    races = ReadWriteRaces(MODE, readers=("r1", "r2"), written_at="n2", keys=1)
    await races.prepare(clients)
    with pytest.raises(SettingError):
        races.set_placements(placed(races.bucket, {"k0": ("n1", "n3", "n4")}))


async def test_each_write_is_read_through_another_node_after_each_delay(
    clients: dict[str, LabClient], history: TrialRequests
) -> None:
    looks = TimedReads(MODE, readers={"r2": 0.01, "r1": 0.002}, keys=2)
    await looks.prepare(clients)
    looks.set_placements(placed(looks.bucket, dict.fromkeys(looks.keys, NODES[:3])))
    for _ in range(4):
        await looks.run_step(clients["w"].copy_for_lane(3), Random(1), 0.0)
    writes, reads = of(history, Action.PUT), of(history, Action.GET)
    assert [(write.key, write.node) for write in writes] == 2 * [("k0", "n1"), ("k1", "n2")]
    assert all(write.based_on is not None for write in writes)
    assert [(read.client, read.note) for read in reads] == 4 * [
        ("r1.3", format_lag_note(0.002)),
        ("r2.3", format_lag_note(0.01)),
    ]
    written_at = {write.key: write.node for write in writes}
    assert all(read.node != written_at[read.key] for read in reads)


async def test_traced_requests_write_to_primaries_and_read_each_key(
    clients: dict[str, LabClient], history: TrialRequests
) -> None:
    traced = TracedRequests(MODE, keys=2)
    await traced.prepare(clients)
    traced.set_placements(placed(traced.bucket, dict.fromkeys(traced.keys, ("n4",))))
    for _ in range(4):
        await traced.run_step(clients["w"], Random(1), 0.0)
    assert [write.node for write in of(history, Action.PUT)] == ["n4", "n4"]
    assert [read.key for read in of(history, Action.GET)] == ["k0", "k1"]


@pytest.mark.parametrize(
    ("note", "expected"),
    [
        ("took_ms n1=0 n2=104.25", {"n1": 0.0, "n2": 0.10425}),
        ("took_ms ", {}),
        ("lag_ms=5", {}),
        ("", {}),
    ],
)
def test_parse_replica_times(note: str, expected: dict[str, float]) -> None:
    assert parse_replica_times_s(note) == pytest.approx(expected)


async def test_add_note_annotates_completed_operation(
    clients: dict[str, LabClient], history: TrialRequests
) -> None:
    reply = await clients["w"].get(LabRequestTarget(MODE, "made up", "b", "k", "n1"))
    history.add_note(reply.index, "seen")
    assert [operation.note for operation in history.operations()] == ["seen"]
