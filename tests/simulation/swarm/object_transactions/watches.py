"""Watches of a group's buckets. `sightings.py` judges their events, and they must also converge:

followed  Soon after a transaction, the last event of each key equals a read.
"""

import asyncio
from contextlib import suppress

from tests.simulation.support.watching import WatchConnection
from tests.simulation.swarm.object_transactions.groups import value_in

RECONNECT_S = 0.5
POLL_S = 0.25


class GroupWatch:
    """Watches all keys of one bucket by their prefix, and those of the other by their names."""

    def __init__(self, group, node):
        self._group = group
        self._node = node
        self._values = {}

    async def run(self):
        by_prefix, by_name = self._group.bucket_paths
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow(by_prefix, "prefix="))
            if names := self._group.names_in(by_name):
                tasks.create_task(self._follow(by_name, "&".join(f"key={name}" for name in names)))

    async def _follow(self, path, query):
        machine = self._group.world.machines[self._node]
        while True:
            with suppress(OSError):
                connection = await WatchConnection.open(
                    self._node, f"{path}/watch?{query}", self._on_event
                )
                process = machine.node
                try:
                    # A machine that loses power does not close its connections.
                    while not connection.closed.done() and machine.node is process:
                        await asyncio.wait([connection.closed], timeout=RECONNECT_S)
                finally:
                    connection.transport.abort()
            for name in self._group.names_in(path):
                self._values.pop(name, None)
            await asyncio.sleep(RECONNECT_S)

    def _on_event(self, event):
        if "key" in event and "error" not in event:
            self._values[event["key"]] = value = value_in(event)
            self._group.sightings.add("a watch", event["key"], value)

    async def check_followed(self, within_s):
        """No write may be in progress. The keys are read last, since a read can repair them."""
        group = self._group
        for _ in range(int(within_s / POLL_S)):
            await asyncio.sleep(POLL_S)
            watched = [self._values.get(name) for name in group.names]
            read = await group.read_all(self._node)
            if read.replies == watched:
                return
        group.report("followed", f"a watch at {self._node} shows {watched}, but {read}")
