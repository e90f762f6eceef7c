"""Hash trees and their index always match the objects, and damaged records are detected."""

import asyncio
import random
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chaos.simulation.loop import simulate
from chaos.simulation.world import until
from dynamo.core.encoding.codec import clock_of
from dynamo.core.merkle import digest_of
from dynamo.core.sizes import LARGE_STATE_BYTES_MIN
from dynamo.errors import StorageError
from dynamo.node.pacing import Pacer
from dynamo.node.repair import scrubber
from dynamo.node.repair.scrub_position import ScrubPosition
from dynamo.storage.engine import DeleteRow, PutRow
from dynamo.storage.memory_engine import CommitFault
from dynamo.storage.tables import Table
from tests.search import sized
from tests.unit.node.repair.scrubbed_store import (
    KEYS,
    LONG,
    PARTITIONS,
    RING,
    Kept,
    act,
    keys,
)
from tests.unit.storage.samples import A, key, objects_read_on_loop, state

pytestmark = pytest.mark.core


def in_loop(
    scenario: Callable[[Kept], Coroutine[Any, Any, None]], *, limit_s: float = 3600.0
) -> None:
    async def main() -> None:
        kept = Kept()
        await scenario(kept)
        kept.task.cancel()

    simulate(lambda loop: main(), limit_s=limit_s)


@pytest.mark.parametrize("name", [KEYS[0], LONG[0]], ids=["short key", "long key"])
def test_scrub_indexes_large_object_and_reads_it_off_event_loop(name) -> None:
    async def scenario(kept: Kept) -> None:
        large = state(A, bytes(LARGE_STATE_BYTES_MIN))
        await kept.merge(name, large)
        for storage_key, _ in kept.disk.scan(Table.META, b"large:", b"large;", 10):
            kept.disk.apply(DeleteRow(Table.META, storage_key))
        kept.crash(0)
        assert name not in kept.store.large
        await kept.settled()
        await kept.scrubber.scrub_partition(RING.partition_of(name))
        await until(lambda: kept.store.large.clock(name) == clock_of(large), within_s=1)
        kept.engine.set_cold(True)
        on_loop = objects_read_on_loop(kept.engine)
        await kept.scrubber.scrub_partition(RING.partition_of(name))
        assert (on_loop, kept.store.corrupted) == ([], 0)
        kept.disk.corrupt(Table.OBJECTS, kept.row(Table.OBJECTS, name), kept.rng)
        await kept.scrubber.scrub_partition(RING.partition_of(name))
        assert kept.store.is_lost(name)

    in_loop(scenario)


# -- random histories ----------------------------------------------------------------------------


actions = st.one_of(
    st.tuples(st.just("write"), keys),
    st.tuples(st.just("merge"), keys),
    st.tuples(st.just("forget"), keys),
    st.tuples(st.just("fail"), st.none()),
    st.tuples(st.just("wait"), st.none()),
    st.tuples(st.just("settle"), st.none()),
    st.tuples(st.just("crash"), st.none()),
    st.tuples(st.just("unload"), st.none()),
    st.tuples(st.just("damage"), keys),
    st.tuples(st.just("damage the entry of"), keys),
)


@given(st.lists(actions, max_size=40))
@settings(max_examples=sized(100, thorough=1500))
def test_trees_and_index_match_objects_after_random_history(
    history: list[tuple[str, bytes | None]],
) -> None:
    async def scenario(kept: Kept) -> None:
        for turn, action in enumerate(history):
            await act(kept, action, turn)
        await kept.settled()
        if any(what.startswith("damage") for what, _ in history):
            kept.crash(survivors=0)  # discard any injected failure that is still pending
            await kept.settled()
            for partition in range(PARTITIONS):
                await kept.scrubber.scrub_partition(partition)
            await asyncio.sleep(0.06)
            await kept.settled()
        assert kept.in_memory() == kept.by_objects()
        assert kept.trees.key_count() == len(kept.indexed())
        held = {
            name: digest_of(name, clock_of(state))
            for partition in range(PARTITIONS)
            for name, state in kept.store.keys(partition, b"", b"", 1000)[0]
        }
        assert kept.indexed() == held

    in_loop(scenario)


# -- individual cases ----------------------------------------------------------------------------


def test_a_damaged_object_is_found_and_its_entry_removed() -> None:
    async def scenario(kept: Kept) -> None:
        await kept.merge(KEYS[0], state(A, b"x"))
        await kept.settled()
        kept.disk.corrupt(Table.OBJECTS, kept.row(Table.OBJECTS, KEYS[0]), random.Random(1))
        assert kept.in_memory()
        await kept.scrubber.scrub_partition(RING.partition_of(KEYS[0]))
        await asyncio.sleep(1)
        await kept.settled()
        assert kept.store.corrupted == 1
        assert kept.indexed() == {}
        assert kept.in_memory() == {}

    in_loop(scenario)


@pytest.mark.parametrize("name", [KEYS[0], LONG[0]])
def test_damaged_index_entry_is_rewritten(name: bytes) -> None:
    async def scenario(kept: Kept) -> None:
        await kept.merge(name, state(A, b"x"))
        await kept.settled()
        before = kept.indexed()
        kept.disk.corrupt(Table.TREES, kept.row(Table.TREES, name), random.Random(1))
        kept.crash(survivors=0)
        await kept.settled()
        assert kept.indexed() == before
        assert kept.scrubber.entries_repaired > 0

    in_loop(scenario)


def test_an_entry_with_a_damaged_key_is_replaced() -> None:
    async def scenario(kept: Kept) -> None:
        await kept.settled()
        for name in KEYS:
            await kept.merge(name, state(A, b"1"))
        storage_key = kept.row(Table.TREES, KEYS[0])
        record = kept.disk.get(Table.TREES, storage_key)
        assert record is not None
        kept.disk.apply(DeleteRow(Table.TREES, storage_key))
        kept.disk.apply(
            PutRow(
                Table.TREES, storage_key[:3] + bytes([storage_key[3] ^ 4]) + storage_key[4:], record
            )
        )
        kept.trees.unload(range(PARTITIONS))
        await kept.settled()
        assert kept.disk.get(Table.TREES, storage_key) == record
        assert kept.in_memory() == kept.by_objects()

    in_loop(scenario)


def test_a_damaged_object_with_a_damaged_entry_is_removed() -> None:
    async def scenario(kept: Kept) -> None:
        await kept.merge(KEYS[0], state(A, b"x"))
        await kept.settled()
        for table in (Table.OBJECTS, Table.TREES):
            kept.disk.corrupt(table, kept.row(table, KEYS[0]), random.Random(1))
        kept.crash(survivors=0)
        await kept.settled()
        assert (kept.indexed(), kept.in_memory()) == ({}, {})

    in_loop(scenario)


def test_objects_predating_index_are_indexed_at_first_start() -> None:
    async def scenario(kept: Kept) -> None:
        for name in KEYS + LONG:
            await kept.merge(name, state(A, b"x"))
        await kept.settled()
        before = kept.indexed(), kept.in_memory()
        for storage_key, _ in kept.disk.scan(Table.TREES, b"", None, 1000):
            kept.disk.apply(DeleteRow(Table.TREES, storage_key))
        for storage_key, _ in kept.disk.scan(Table.META, b"", None, 1000):
            kept.disk.apply(DeleteRow(Table.META, storage_key))
        kept.crash(survivors=0)
        await kept.settled()
        assert (kept.indexed(), kept.in_memory()) == before
        # The next start uses the index as it is.
        repaired = kept.scrubber.entries_repaired
        kept.crash(survivors=0)
        await kept.settled()
        assert (repaired, kept.scrubber.entries_repaired) == (len(KEYS + LONG), 0)

    in_loop(scenario)


def test_an_entry_without_an_object_is_removed() -> None:
    async def scenario(kept: Kept) -> None:
        await kept.merge(KEYS[0], state(A, b"x"))
        await kept.settled()
        storage_key = kept.row(Table.OBJECTS, KEYS[0])
        kept.disk.apply(DeleteRow(Table.OBJECTS, storage_key))
        await kept.scrubber.scrub_partition(RING.partition_of(KEYS[0]))
        await asyncio.sleep(1)
        await kept.settled()
        assert kept.indexed() == {}
        assert kept.in_memory() == {}

    in_loop(scenario)


def test_keys_move_to_other_trees_when_n_val_changes() -> None:
    async def scenario(kept: Kept) -> None:
        await kept.merge(KEYS[0], state(A, b"x"))
        await kept.settled()
        assert {n for _, n in kept.in_memory()} == {3}
        kept.n_of = lambda bucket: 5
        kept.trees.on_properties_changed()
        await asyncio.sleep(1)
        await kept.settled()
        assert {n for _, n in kept.in_memory()} == {5} == set(kept.trees.n_vals())

    in_loop(scenario)


def test_property_change_without_n_val_change_keeps_trees_loaded() -> None:
    async def scenario(kept: Kept) -> None:
        await kept.merge(KEYS[0], state(A, b"x"))
        await kept.settled()
        kept.trees.on_properties_changed()
        assert kept.trees.unloaded_partitions() == []

    in_loop(scenario)


def test_daily_scan_detects_corrupt_object() -> None:
    async def scenario(kept: Kept) -> None:
        for name in KEYS:
            await kept.merge(name, state(A, b"x"))
        kept.disk.corrupt(Table.OBJECTS, kept.row(Table.OBJECTS, KEYS[3]), random.Random(1))
        await kept.scrubber.scan()
        assert kept.store.corrupted == 1
        assert asyncio.get_running_loop().time() > 86_000

    in_loop(scenario, limit_s=100_000)


@pytest.mark.parametrize(("round_s", "rate"), [(400, 100), (8, 500)])
def test_scan_rate_adapts_to_round_duration(monkeypatch, round_s, rate):
    monkeypatch.setattr(scrubber, "ROUND_S_MIN", round_s)

    async def most_rows_per_s(_loop):
        kept = Kept()
        for number in range(2000):
            await kept.merge(key(b"k%d" % number), state(A, b"v"))
        scan, most = asyncio.create_task(kept.scrubber.scan()), 0
        while not scan.done():
            before = kept.scrubber.rows
            await asyncio.sleep(1)
            most = max(most, kept.scrubber.rows - before)
        kept.task.cancel()
        return most

    assert simulate(most_rows_per_s) == pytest.approx(rate, abs=2 * scrubber.OBJECTS_AT_ONCE)


def test_scrub_terminates_despite_out_of_order_storage_key() -> None:
    async def scenario(kept: Kept) -> None:
        for name in KEYS:
            await kept.merge(name, state(A, b"x"))
        await kept.settled()
        sound, last = kept.engine.keys, kept.store.storage_keys(0, b"", 100)[-1]
        damaged = last[:2] + b"\0" * (len(last) - 2)  # it keeps its position in the page
        kept.engine.keys = lambda *asked: [  # type: ignore[method-assign]
            damaged if storage_key == last else storage_key for storage_key in sound(*asked)
        ]
        await asyncio.wait_for(kept.scrubber.scrub_partition(0, rate_max=100), 10)

    in_loop(scenario)


def test_trees_load_across_several_index_pages(monkeypatch) -> None:
    monkeypatch.setattr(scrubber, "ROWS_AT_ONCE", 2)

    async def scenario(kept: Kept) -> None:
        for name in KEYS:
            await kept.merge(name, state(A, b"x"))
        kept.trees.unload(range(PARTITIONS))
        await kept.settled()
        assert kept.in_memory() == kept.by_objects() != {}

    in_loop(scenario)


@pytest.mark.parametrize("trigger", ["recheck", "scan"])
def test_index_repair_is_retried_after_a_failed_commit(trigger, caplog) -> None:
    async def scenario(kept: Kept) -> None:
        await kept.merge(KEYS[0], state(A, b"x"))
        await kept.settled()
        expected = kept.indexed()
        kept.disk.apply(DeleteRow(Table.TREES, kept.row(Table.TREES, KEYS[0])))
        kept.engine.fail_next_commit(CommitFault.FULL)
        if trigger == "recheck":
            kept.trees.recheck_partitions(range(PARTITIONS))
        else:
            await kept.scrubber.scan()
            await kept.scrubber.scan()
        await until(lambda: kept.indexed() == expected, within_s=60)
        await kept.settled()
        assert kept.in_memory() == kept.by_objects()

    in_loop(scenario, limit_s=3 * scrubber.ROUND_S_MIN)
    assert [one.levelname for one in caplog.records if one.name == scrubber.log.name] == ["WARNING"]


def test_scrub_fails_instead_of_waiting_for_a_stalled_disk() -> None:
    async def scenario(kept: Kept) -> None:
        await kept.merge(KEYS[0], state(A, b"x"))
        await kept.settled()
        kept.engine.set_cold(True)
        kept.engine.read_s = lambda: 2 * scrubber.FETCH_S_MAX
        kept.engine.cache.load(Table.TREES, [kept.row(Table.TREES, KEYS[0])])
        with pytest.raises(StorageError):
            await kept.scrubber.scrub_partition(RING.partition_of(KEYS[0]))

    in_loop(scenario)


def test_index_entry_corrected_by_a_concurrent_write_is_not_repaired() -> None:
    async def scenario(kept: Kept) -> None:
        await kept.merge(KEYS[0], state(A, b"x"))
        await kept.settled()
        kept.disk.apply(DeleteRow(Table.TREES, kept.row(Table.TREES, KEYS[0])))
        newer = state(A, b"x", b"y")
        kept.scrubber.on_object.append(lambda name, _: kept.merge(name, newer))
        await kept.scrubber.scrub_partition(RING.partition_of(KEYS[0]))
        assert kept.indexed() == {KEYS[0]: digest_of(KEYS[0], clock_of(newer))}
        assert kept.scrubber.entries_repaired == 0

    in_loop(scenario)


def test_frequently_restarted_scan_reaches_every_key() -> None:
    async def scenario(kept: Kept) -> None:
        async def record(name, _state):
            checked.add(name)

        checked = set()
        for name in KEYS:
            await kept.merge(name, state(A, b"x"))
        pacer = Pacer(asyncio.get_running_loop().time, p99_s_max=1)
        for _ in range(PARTITIONS):
            position = ScrubPosition(kept.engine)
            restarted = scrubber.Scrubber(
                kept.trees, kept.store, pacer, partitions=PARTITIONS, position=position
            )
            restarted.on_object.append(record)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(restarted.scan(), 1.5 * scrubber.ROUND_S_MIN / PARTITIONS)
        assert checked == set(KEYS)

    in_loop(scenario, limit_s=2 * scrubber.ROUND_S_MIN)
