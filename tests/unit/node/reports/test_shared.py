import asyncio
from unittest.mock import AsyncMock

from dynamo.errors import NotReady
from dynamo.node.reports.single_flight import SingleFlight


async def test_result_or_error_is_cached_until_invalidated():
    failure, stamps = NotReady("joining"), []
    shared = SingleFlight(AsyncMock(side_effect=[1, failure, 2]), 60, lambda: len(stamps))
    for expected in (1, failure, 2):
        assert (
            await asyncio.gather(shared.get(), shared.get(), return_exceptions=True)
            == [expected] * 2
        )
        stamps.append(expected)


async def test_expired_result_is_recomputed():
    shared = SingleFlight(AsyncMock(side_effect=[1, 2]), 0, int)
    assert [await shared.get(), await shared.get()] == [1, 2]


async def test_cancelled_caller_does_not_affect_other_callers():
    ready = asyncio.Event()
    shared = SingleFlight(ready.wait, 60, int)
    first, second = asyncio.create_task(shared.get()), asyncio.create_task(shared.get())
    await asyncio.sleep(0)
    first.cancel()
    ready.set()
    assert await second is True


async def test_provisional_results_expire_early_with_a_backoff(monkeypatch):
    made_at_s = []
    now_s = 0

    async def make():
        made_at_s.append(now_s)
        return now_s

    shared = SingleFlight(make, 20, int, is_provisional=lambda at_s: at_s != 70)
    with monkeypatch.context() as patch:
        patch.setattr(asyncio.get_running_loop(), "time", lambda: now_s)
        while now_s < 95:
            await shared.get()
            now_s += 1
    assert made_at_s == [0, 2, 6, 14, 30, 50, 70, 90, 92]
