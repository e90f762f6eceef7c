"""Time limits and their interaction with cancellation, on virtual time."""

import asyncio

import pytest

from chaos.simulation.loop import simulate
from dynamo.client.network.time_limit import TimeLimit


def extend():
    return asyncio.sleep(2)


@pytest.mark.parametrize(
    ("outer_s", "extension", "expected_s"), [(9, None, 1), (9, extend, 3), (1, None, 1)]
)
def test_limit_raises_timeout_error_and_withdraws_its_cancellation(outer_s, extension, expected_s):
    async def main(loop):
        start_s = loop.time()
        with pytest.raises(TimeoutError), TimeLimit(outer_s), TimeLimit(1, extension):
            await asyncio.sleep(99)
        assert loop.time() - start_s == pytest.approx(expected_s)
        assert asyncio.current_task().cancelling() == 0

    simulate(main)


@pytest.mark.parametrize("takes_s", [0.5, 2])
def test_limit_has_no_effect_after_its_block(takes_s):
    async def main(loop):
        with TimeLimit(1, extend):
            await asyncio.sleep(takes_s)
        await asyncio.sleep(9)
        assert asyncio.all_tasks() == {asyncio.current_task()}

    simulate(main)


def test_cancellation_by_the_caller_takes_precedence_over_a_simultaneous_timeout():
    async def main(loop):
        task = asyncio.current_task()

        async def cancel():
            task.cancel()

        with pytest.raises(asyncio.CancelledError), TimeLimit(1, cancel):
            await asyncio.sleep(9)

    simulate(main)
