"""The history of a node's unplanned restarts."""

import asyncio
import random
from contextlib import suppress

import pytest

from dynamo.core.support.metrics import values_by_name
from dynamo.errors import StorageError
from dynamo.storage.disk.restarts import RESTARTS_FILE, RESTARTS_MAX, RestartHistory

pytestmark = pytest.mark.core

DAY_S = 86_400


def run_process(store, now_s, ending):
    """Return the number of restarts that the process reports, and the age of the latest."""
    history = RestartHistory(store, lambda: 1000 * now_s)
    history.record_start()
    if ending != "failed start":
        with suppress(StorageError, asyncio.CancelledError), history.mark_serving():
            if ending == "crash":
                raise StorageError("the disk failed")
            if ending == "signal":
                raise asyncio.CancelledError
    values = values_by_name(history.metrics())
    return values["unplanned_restarts"], values["unplanned_restart_age_seconds"]


@pytest.mark.parametrize("seed", range(3))
def test_only_restarts_after_crashes_count_and_expire_after_a_day(tmp_path, seed):
    rng = random.Random(seed)
    now_s = 0
    restarts_s = []
    ending = "signal"
    for _ in range(30):
        now_s += rng.choice([1, 3600, DAY_S // 2])
        if ending == "crash":
            restarts_s.append(now_s)
        ending = rng.choice(["crash", "signal", "left the cluster", "failed start"])
        ages_s = [now_s - at_s for at_s in restarts_s if now_s - at_s < DAY_S]
        assert run_process(tmp_path, now_s, ending) == (len(ages_s), min(ages_s, default=0))


@pytest.mark.parametrize("content", [b"", b"\xff", b"{}", b'["\xff"]', b"[%d]" % 10**30])
def test_damaged_history_is_replaced(tmp_path, content):
    (tmp_path / RESTARTS_FILE).write_bytes(content)
    assert [run_process(tmp_path, 0, "crash")[0] for _ in range(3)] == [0, 1, 2]


def test_restart_is_reported_even_if_it_cannot_be_stored(tmp_path):
    (tmp_path / RESTARTS_FILE).mkdir()
    assert [run_process(tmp_path, 0, "crash")[0] for _ in range(2)] == [0, 1]


def test_history_is_bounded_and_tolerates_a_clock_that_was_set_back(tmp_path):
    (tmp_path / RESTARTS_FILE).write_text(str([9000] * RESTARTS_MAX))
    assert [run_process(tmp_path, 0, "crash") for _ in range(2)] == [(RESTARTS_MAX, 0)] * 2
