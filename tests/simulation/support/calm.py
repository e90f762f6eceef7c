"""Requests in the calm at the end of a world, which must be answered."""

import asyncio

from chaos.simulation.world import until
from dynamo.errors import DynamoError

TRIES_MAX = 10
"""One may meet a spike of latency, or a slow disk."""

PAUSE_S = 1.0


async def request_with_retries(world, what, request):
    """The result of `request()`; None if it fails again and again."""
    for _ in range(TRIES_MAX):
        try:
            return await request()
        except DynamoError as error:
            world.trace.note_readable_event(f"in the calm, {what} fails: {error!r}")
            await asyncio.sleep(PAUSE_S)
    return None


def count_primaries(world, key):
    """A key's `n_val`, or the number of members if fewer are left."""
    return min(
        next(world.running_nodes()).properties.properties_of(key[:2]).n_val, len(world.names)
    )


async def wait_for_recovery(world):
    """Wait until the cluster is healthy, and all hints have been delivered."""
    await world.restart_exited_nodes()
    await world.wait_until_healthy()
    await until(
        lambda: not any(node.stores.hints.hint_count for node in world.running_nodes()),
        within_s=300,
        every_s=0.5,
    )
