"""Listings and dumps, which read keys without waiting for their locks.

uncommitted  A listing or dump contains only keys that a transaction may have created, and so no
             key that was only locked, and no slot. A restored dump has no lock, and none of the
             values of a failed transaction.
swept        Some time after a driver has crashed, a listing shows all of its committed writes,
             although no client has accessed their keys.
"""

from contextlib import suppress

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import World, WorldOptions, with_slow_heartbeats
from dynamo.core.buckets.property_settings import SLOTS_PREFIXES
from dynamo.core.datatypes.locks import has_any_lock
from dynamo.core.ids import encode_key
from dynamo.errors import DynamoError
from tests.simulation.support.checks import Outcome
from tests.simulation.support.redis_clients import Error, redis
from tests.simulation.support.restoring import restore_dump, states_in, take_dump
from tests.simulation.swarm.transactions.groups import FILLER, GHOST
from tests.simulation.swarm.transactions.history import traces_of_failures

_CREATES = frozenset({"SET", "MSET", "MSETNX", "APPEND", "EVAL", "RPUSH", "SADD", "RENAME"})


class Listings:
    """Collects listings and dumps, and judges them once every call's outcome is known."""

    def __init__(self, world, groups):
        self._world = world
        self._groups = groups
        self._listed = []
        self._dumps = []

    async def list_keys(self, group, node):
        """The names that KEYS returns, or an `Error`."""
        [names] = await group.send(group.connect(node), "KEYS *")
        if not isinstance(names, Error):
            self._listed.append((group, names, self._world.true_time_s()))
            group.counts["transactions: listings"] += 1
        return names

    async def take_dump(self, node):
        """A dump of the whole cluster; None if it fails."""
        if self._world.machines[node].is_serving:
            with suppress(DynamoError, ProcessDied):
                dump = await take_dump(self._world, node)
                self._dumps.append((dump, self._world.true_time_s()))
                return dump
        return None

    async def judge(self):
        for group, names, at_s in self._listed:
            _check_names(group, names, at_s, "a listing")
        for dump, at_s in self._dumps:
            self._check_dump(states_in(dump), at_s)
        if self._dumps:
            await self._check_restored(self._dumps[-1][0])

    def _check_dump(self, states, at_s):
        first = self._groups[0]
        first.counts["transactions: dumps"] += 1
        for key, state in states.items():
            if encode_key(key).startswith(SLOTS_PREFIXES):
                first.report("uncommitted", f"the dump at {at_s:.4f} contains {key}")
            elif has_any_lock(state):
                first.report("uncommitted", f"the dump at {at_s:.4f} contains a lock of {key}")

    async def _check_restored(self, dump):
        options = with_slow_heartbeats(WorldOptions(partitions=8))
        other = World(self._world.loop, 0, options)
        await other.start_all()
        await restore_dump(other, dump)
        for group in self._groups:
            reads = map(group.read_command, group.names)
            _, names, *values = await redis(
                other, "n1", f"SELECT {group.database}", "KEYS *", *reads
            )
            _check_names(group, names, self._world.true_time_s(), "a restored dump")
            for text in traces_of_failures(group.history, values):
                group.report("no trace", f"in a restored dump, {text}")
            if errors := [value for value in values if isinstance(value, Error)]:
                group.report("uncommitted", f"a restored key is unreadable: {errors[0]}")
        for name in other.names:
            other.crash(name)


def _check_names(group, names, at_s, source):
    created = {
        key
        for call in group.history
        if call.began_s <= at_s and call.outcome is not Outcome.FAILED
        if any(command[0] in _CREATES for command in call.commands)
        for key in call.keys - {GHOST}
    }
    if strangers := [name for name in names if name not in created and FILLER not in name]:
        group.report("uncommitted", f"{source} contains {strangers} at {at_s:.4f}")
