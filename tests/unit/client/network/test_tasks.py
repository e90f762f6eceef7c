"""Stopping the client's background tasks."""

import asyncio

from dynamo.client.network.tasks import STOP_S_MAX, stop_tasks


async def test_stop_tasks_gives_up_on_a_task_that_does_not_end():
    released = asyncio.Event()

    async def linger():
        try:
            await released.wait()
        except asyncio.CancelledError:
            await released.wait()

    task = asyncio.create_task(linger())
    await asyncio.sleep(0)
    async with asyncio.timeout(2 * STOP_S_MAX):
        await stop_tasks([task])
    assert not task.done()
    released.set()
    await task
