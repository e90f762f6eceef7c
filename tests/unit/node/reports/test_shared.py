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
