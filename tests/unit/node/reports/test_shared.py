import asyncio
from unittest.mock import AsyncMock

from dynamo.errors import NotReady
from dynamo.node.reports.single_flight import SingleFlight


async def test_callers_share_an_answer_or_a_failure_until_the_stamp_changes():
    failure, stamps = NotReady("joining"), []
    shared = SingleFlight(AsyncMock(side_effect=[1, failure, 2]), 60, lambda: len(stamps))
    for expected in (1, failure, 2):
        assert (
            await asyncio.gather(shared.get(), shared.get(), return_exceptions=True)
            == [expected] * 2
        )
        stamps.append(expected)


async def test_an_old_answer_is_made_anew():
    shared = SingleFlight(AsyncMock(side_effect=[1, 2]), 0, int)
    assert [await shared.get(), await shared.get()] == [1, 2]


async def test_a_caller_that_leaves_does_not_take_the_answer_from_the_others():
    ready = asyncio.Event()
    shared = SingleFlight(ready.wait, 60, int)
    first, second = asyncio.create_task(shared.get()), asyncio.create_task(shared.get())
    await asyncio.sleep(0)
    first.cancel()
    ready.set()
    assert await second is True
