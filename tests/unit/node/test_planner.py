"""Placements are computed off the event loop."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from dynamo.node.placement.planner import PlacementComputeRunner

pytestmark = pytest.mark.core


async def test_event_loop_runs_while_placement_is_computed():
    loop, has_run = asyncio.get_running_loop(), threading.Event()

    def compute():
        loop.call_soon_threadsafe(has_run.set)
        return has_run.wait(30)

    with ThreadPoolExecutor(1) as executor:
        assert await PlacementComputeRunner(executor).run(compute)
