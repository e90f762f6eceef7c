"""The contract that every storage engine must satisfy."""

import asyncio
import shutil
import tempfile
from functools import partial
from pathlib import Path
from typing import TypeVar

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule

from dynamo.errors import CommitFailed, Overloaded
from dynamo.storage.disk.log.logged_store import LogLimits
from dynamo.storage.engine import KEY_BYTES_MAX, DeleteRow, PutRow
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk
from dynamo.storage.tables import KeyRange, Table
from tests.unit.storage.engines import NO_LOG, SHORT_LOG, LmdbMedium, MemoryMedium, committed

pytestmark = pytest.mark.core

T = TypeVar("T")

OBJECTS, HINTS, META = Table.OBJECTS, Table.HINTS, Table.META

LOGS = {"log": LogLimits(), "short log": SHORT_LOG, "no log": NO_LOG}


@pytest.fixture(params=["memory", *LOGS])
def medium(request, tmp_path):
    return (
        MemoryMedium() if request.param == "memory" else LmdbMedium(tmp_path, LOGS[request.param])
    )


@pytest.fixture
async def engine(medium):
    engine = medium.open()
    yield engine
    await engine.close()


async def test_committed_batch_is_readable(engine):
    assert await committed(engine, PutRow(OBJECTS, b"k", b"1"), PutRow(HINTS, b"k", b"2")) is None
    assert engine.get(OBJECTS, b"k") == b"1"
    assert engine.get(HINTS, b"k") == b"2"
    assert engine.get(META, b"k") is None


async def test_concurrent_prefetches_complete_for_any_keys(engine):
    await committed(engine, PutRow(OBJECTS, b"k", b"1"))
    ends = [asyncio.Event() for _ in range(200)]
    for end in ends:
        engine.prefetch({OBJECTS: [b"k", b"missing", b"", bytes(600)]}, 100, end.set)
    await asyncio.wait_for(asyncio.gather(*(end.wait() for end in ends)), 30)
    assert engine.get(OBJECTS, b"k") == b"1"


@pytest.mark.parametrize(("start", "stop"), [(b"", None), (b"a", b"k"), (b"z", None)])
async def test_prefetch_completes_for_any_range(engine, start, stop):
    await committed(engine, PutRow(OBJECTS, b"k", b"1"))
    end = asyncio.Event()
    engine.prefetch_ranges([KeyRange(OBJECTS, start, stop, 10, 100)], end.set)
    await asyncio.wait_for(end.wait(), 30)


async def test_async_read_converts_committed_value(engine):
    async def read(key):
        found = asyncio.get_running_loop().create_future()
        engine.read(OBJECTS, key, bytes, found.set_result)
        return await found

    large = bytes(range(256)) * 5000
    await committed(engine, PutRow(OBJECTS, b"k", large), PutRow(OBJECTS, b"gone", b"1"))
    await committed(engine, DeleteRow(OBJECTS, b"gone"))
    assert [await read(key) for key in (b"k", b"gone", b"never")] == [large, None, None]
    assert engine.keys(OBJECTS, b"", None, 10) == [b"k"]


async def test_batch_operations_apply_in_order(engine):
    await committed(
        engine,
        PutRow(OBJECTS, b"a", b"1"),
        DeleteRow(OBJECTS, b"a"),
        DeleteRow(OBJECTS, b"absent"),
        PutRow(OBJECTS, b"b", b"1"),
        PutRow(OBJECTS, b"b", b"2"),
    )
    assert engine.scan(OBJECTS, b"", None, 10) == [(b"b", b"2")]


async def test_empty_value_differs_from_missing(engine):
    await committed(engine, PutRow(OBJECTS, b"k", b""))
    assert engine.get(OBJECTS, b"k") == b""


async def test_count_returns_rows_per_table(engine):
    await committed(
        engine, PutRow(OBJECTS, b"a", b"1"), PutRow(OBJECTS, b"b", b"1"), PutRow(META, b"a", b"")
    )
    await committed(engine, PutRow(OBJECTS, b"b", b"2"), DeleteRow(OBJECTS, b"absent"))
    assert [engine.count(table) for table in (OBJECTS, META, HINTS)] == [2, 1, 0]
    await committed(engine, DeleteRow(OBJECTS, b"a"))
    assert engine.count(OBJECTS) == 1


async def test_commit_returns_before_storing_or_calling_back(engine):
    results = []
    engine.commit([PutRow(OBJECTS, b"k", b"1")], results.append)
    assert results == []
    assert engine.get(OBJECTS, b"k") is None
    assert engine.queued_bytes > 0
    await committed(engine)
    assert results == [None]
    assert engine.get(OBJECTS, b"k") == b"1"


async def test_commits_complete_in_call_order(engine):
    ended = []
    for number in range(20):
        engine.commit([PutRow(OBJECTS, b"k", b"%d" % number)], partial(_append, ended, number))
        if number % 3 == 0:
            await asyncio.sleep(0)  # so that they go in several groups
    await committed(engine)
    assert ended == list(range(20))
    assert engine.get(OBJECTS, b"k") == b"19"


def _append(ended, number, error):
    assert error is None
    ended.append(number)


async def test_commit_from_callback_is_stored(engine):
    done = asyncio.get_running_loop().create_future()
    engine.commit(
        [PutRow(OBJECTS, b"a", b"1")],
        lambda error: engine.commit([PutRow(OBJECTS, b"b", b"2")], done.set_result),
    )
    assert await done is None
    assert engine.get(OBJECTS, b"b") == b"2"


async def test_failing_callback_does_not_affect_others(engine):
    problems = []
    asyncio.get_running_loop().set_exception_handler(lambda loop, problem: problems.append(problem))

    def fail(error):
        raise ValueError("in on_commit")

    engine.commit([PutRow(OBJECTS, b"a", b"1")], fail)
    assert await committed(engine, PutRow(OBJECTS, b"b", b"2")) is None
    assert [str(problem["exception"]) for problem in problems] == ["in on_commit"]
    assert engine.queued_bytes == 0


async def test_a_scan_is_ordered_by_bytes_and_bounded(engine):
    keys = [b"b", b"a\x00", b"\xff\xff", b"a", b"\x00", b"ab"]
    await committed(engine, *[PutRow(OBJECTS, key, b"v" + key) for key in keys])
    ordered = [(key, b"v" + key) for key in [b"\x00", b"a", b"a\x00", b"ab", b"b", b"\xff\xff"]]
    assert engine.scan(OBJECTS, b"", None, 100) == ordered
    assert engine.scan(OBJECTS, b"a", b"b", 100) == ordered[1:4]
    assert engine.scan(OBJECTS, b"a\x00", None, 2) == ordered[2:4]
    assert engine.scan(OBJECTS, b"ac", b"zz", 100) == ordered[4:5]
    assert engine.scan(OBJECTS, b"b", b"a", 100) == []
    assert engine.scan(HINTS, b"", None, 100) == []


async def test_scan_respects_byte_limit_but_returns_at_least_one_row(engine):
    rows = [(b"%d" % number, b"v" * 1000) for number in range(6)]
    await committed(engine, *(PutRow(OBJECTS, key, value) for key, value in rows))
    assert engine.scan(OBJECTS, b"", None, 10, 2500) == rows[:3]
    assert engine.scan(OBJECTS, b"", None, 2, 2500) == rows[:2]
    assert engine.scan(OBJECTS, b"", None, 10, 0) == rows[:1]
    assert engine.scan(OBJECTS, b"", None, 10, 10_000) == rows


async def test_maximum_length_key_can_be_stored_and_scanned(engine):
    key = b"\xff" * KEY_BYTES_MAX
    await committed(engine, PutRow(OBJECTS, key, b"1"))
    assert engine.get(OBJECTS, key) == b"1"
    assert engine.scan(OBJECTS, key, None, 5) == [(key, b"1")]


@pytest.mark.parametrize("key", [b"", b"k" * (KEY_BYTES_MAX + 1)])
async def test_invalid_key_length_raises_assertion_error(engine, key):
    with pytest.raises(AssertionError):
        engine.commit([PutRow(OBJECTS, key, b"1")], lambda error: None)


async def test_full_queue_rejects_commit(medium):
    engine = medium.open(queued_bytes_max=10_000)
    # Alone it may be of any size.
    large = asyncio.ensure_future(committed(engine, PutRow(OBJECTS, b"large", b"v" * 20_000)))
    await asyncio.sleep(0)
    with pytest.raises(Overloaded, match="10000"):
        engine.commit([PutRow(OBJECTS, b"refused", b"")], lambda error: None)
    assert await large is None
    assert await committed(engine, PutRow(OBJECTS, b"later", b"1")) is None
    assert [key for key, _ in engine.scan(OBJECTS, b"", None, 5)] == [b"large", b"later"]
    await engine.close()


async def test_large_commit_leaves_bounded_room_for_small_ones(medium):
    engine = medium.open(queued_bytes_max=10_000)
    errors = []
    for size in (2**18, 6_000):
        engine.commit([PutRow(OBJECTS, b"accepted", bytes(size))], errors.append)
        with pytest.raises(Overloaded):
            engine.commit([PutRow(OBJECTS, b"refused", bytes(size))], errors.append)
    await engine.close()
    assert (errors, engine.large_queued_bytes) == ([None, None], 0)


async def test_busy_queue_accepts_one_large_commit(medium):
    engine = medium.open(queued_bytes_max=10_000)
    small, large = (
        asyncio.ensure_future(committed(engine, PutRow(OBJECTS, key, b"v" * size)))
        for key, size in ((b"small", 4_000), (b"large", 9_000))
    )
    await asyncio.sleep(0)
    with pytest.raises(Overloaded):
        engine.commit([PutRow(OBJECTS, b"refused", b"v" * 9_000)], lambda error: None)
    assert (await small, await large) == (None, None)
    await engine.close()


async def test_close_finishes_pending_commits(medium):
    engine = medium.open()
    results = []
    for number in range(5):
        engine.commit([PutRow(OBJECTS, b"%d" % number, b"v")], results.append)
        await asyncio.sleep(0)
    await engine.close()
    assert results == [None] * 5
    with pytest.raises(AssertionError):
        engine.commit([], results.append)
    reopened = medium.open()
    assert len(reopened.scan(OBJECTS, b"", None, 10)) == 5
    await reopened.close()


async def test_failed_flush_blocks_commits_until_reopen(medium):
    engine = medium.open()
    large = b"v" * 100_000
    assert await committed(engine, PutRow(OBJECTS, b"before", b"1")) is None
    with medium.failing_flush(engine):
        results = []
        engine.commit([PutRow(OBJECTS, b"failing", large)], results.append)
        engine.commit([PutRow(OBJECTS, b"same group", large)], results.append)
        await committed(engine)
    assert [type(error) for error in results] == [CommitFailed, CommitFailed]
    assert isinstance(await committed(engine, PutRow(OBJECTS, b"later", b"1")), CommitFailed)
    assert engine.scan(OBJECTS, b"", None, 10) == [(b"before", b"1")]
    assert engine.queued_bytes == 0
    await engine.close()
    reopened = medium.open()
    assert await committed(reopened, PutRow(OBJECTS, b"later", b"1")) is None
    assert [key for key, _ in reopened.scan(OBJECTS, b"", None, 10)] == [b"before", b"later"]
    await reopened.close()


# -- metrics -------------------------------------------------------------------------------------


async def test_commits_are_counted_by_group_by_batch_and_by_byte(medium):
    engine = medium.open()
    assert engine.commit_counts == (0, 0, 0)
    ends = []
    engine.commit([PutRow(Table.META, b"key", b"value"), DeleteRow(Table.META, b"k")], ends.append)
    engine.commit([PutRow(Table.META, b"other", b"")], ends.append)
    assert engine.commit_counts == (0, 0, 0), "what is under way is not counted"
    await committed(engine, PutRow(Table.META, b"last", b"12345"))
    assert engine.commit_counts == (1, 3, 3 + 5 + 1 + 5 + 4 + 5)
    await committed(engine, DeleteRow(Table.META, b"last"))
    assert engine.commit_counts == (2, 4, 3 + 5 + 1 + 5 + 4 + 5 + 4)
    await engine.close()


async def test_failed_commits_are_not_counted():
    engine = MemoryEngine(SimulatedDisk())
    engine.fail_next_commit(CommitFault.FULL)
    ends = [asyncio.get_running_loop().create_future() for _ in range(2)]
    for key, end in zip((b"a", b"bb"), ends, strict=True):
        engine.commit([PutRow(Table.META, key, b"")], end.set_result)
    await asyncio.gather(*ends)
    assert engine.commit_counts == (1, 1, 2)
    engine.fail_next_commit(CommitFault.FLUSH)
    assert await committed(engine, PutRow(Table.META, b"c", b"")) is not None
    assert engine.commit_counts == (1, 1, 2)
    await engine.close()


# -- against a dict ------------------------------------------------------------------------------

tables = st.sampled_from([OBJECTS, HINTS])
keys = st.binary(min_size=1, max_size=3).map(lambda key: bytes(byte & 3 for byte in key))
operations = st.one_of(
    st.builds(PutRow, tables, keys, st.binary(max_size=8)), st.builds(DeleteRow, tables, keys)
)


class EngineModel(RuleBasedStateMachine):
    """An engine beside one dict per table."""

    def __init__(self):
        super().__init__()
        self.loop = asyncio.new_event_loop()
        self.model = {OBJECTS: {}, HINTS: {}}

    def medium(self):
        raise NotImplementedError

    def run(self, doing):
        return self.loop.run_until_complete(doing)

    async def opened(self):
        return self.kept.open()

    @initialize()
    def open_first(self):
        self.kept = self.medium()
        self.engine = self.run(self.opened())

    @rule(batches=st.lists(st.lists(operations, max_size=4), max_size=4))
    def commit(self, batches):
        async def commit_all():
            return await asyncio.gather(*[committed(self.engine, *batch) for batch in batches])

        assert self.run(commit_all()) == [None] * len(batches)
        for batch in batches:
            for operation in batch:
                if isinstance(operation, PutRow):
                    self.model[operation.table][operation.key] = operation.value
                else:
                    self.model[operation.table].pop(operation.key, None)

    @rule(table=tables, key=keys)
    def get(self, table, key):
        assert self.engine.get(table, key) == self.model[table].get(key)

    @rule(table=tables, start=st.just(b"") | keys, stop=st.none() | keys, limit=st.integers(0, 6))
    def scan(self, table, start, stop, limit):
        wanted = sorted(
            (key, value)
            for key, value in self.model[table].items()
            if key >= start and (stop is None or key < stop)
        )
        assert self.engine.scan(table, start, stop, limit) == wanted[:limit]
        descending = [key for key, _ in reversed(wanted)]
        assert self.engine.keys(table, start, stop, limit, reverse=True) == descending[:limit]
        if stop:
            ranges = [(start, stop), (stop, stop)]
            lowest = min(descending, default=b"")
            highest = max(descending, default=b"")
            assert self.engine.first_keys(table, ranges) == [lowest, b""]
            assert self.engine.first_keys(table, ranges, reverse=True) == [highest, b""]
        if stop and wanted:
            assert self.engine.may_hold(table, [(start, stop), (stop, stop)]) == [True, False]

    @rule(table=tables, some=st.lists(keys, max_size=4))
    def get_all(self, table, some):
        assert self.engine.get_all(table, some) == [*map(self.model[table].get, some)]

    @rule(table=tables)
    def count(self, table):
        assert self.engine.count(table) == len(self.model[table])

    @rule()
    def open_again(self):
        self.run(self.engine.close())
        self.engine = self.run(self.opened())

    def teardown(self):
        self.run(self.engine.close())
        self.loop.close()


class MemoryModel(EngineModel):
    def medium(self):
        return MemoryMedium()


class LmdbModel(EngineModel):
    def medium(self):
        self.path = Path(tempfile.mkdtemp())
        return LmdbMedium(self.path, SHORT_LOG)

    def teardown(self):
        super().teardown()
        shutil.rmtree(self.path)


TestMemoryEngineAgainstDicts = MemoryModel.TestCase
TestLmdbEngineAgainstDicts = LmdbModel.TestCase
TestMemoryEngineAgainstDicts.settings = settings(max_examples=30, stateful_step_count=15)
TestLmdbEngineAgainstDicts.settings = settings(
    max_examples=15, stateful_step_count=15, deadline=None
)
