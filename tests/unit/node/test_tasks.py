"""Background tasks."""

import asyncio
import inspect

import pytest

from dynamo.node.tasks import Tasks

pytestmark = pytest.mark.core


async def test_task_cancelled_before_start_closes_coroutine():
    tasks = Tasks(tasks_max=1)
    work = asyncio.sleep(0)
    tasks.spawn(work, "work")
    await tasks.close()
    assert inspect.getcoroutinestate(work) == inspect.CORO_CLOSED
