"""The keys whose values cross the slow link, and what their clients do to them meanwhile."""

import asyncio
from functools import partial

from dynamo.core.ids import encode_key
from dynamo.core.objects.dead_keys import is_dead
from dynamo.node.calls import await_commit
from tests.simulation.support.asking import key_of
from tests.simulation.support.checks import Outcome
from tests.simulation.support.copies import copies_by_node, primaries
from tests.simulation.swarm.bottlenecks.plans import REMOVALS
from tests.simulation.swarm.conditions.http_ports import path_of

ATTEMPTS_MAX = 40
SPREADING_READS_MAX = 10
RETRY_PAUSE_S = 1.0
OVERWRITE_PAUSE_S = 2.0
NAME_BYTES = 12


class TransferredKey:
    """A key with one sequential client, which uses the nodes that have fast links.

    Attributes:
        expected: the name of the value that a read must return; None for a missing key.
    """

    def __init__(self, world, ask, name, fate, value_bytes):
        self.name = name
        self.fate = fate
        self.expected = None
        self.key = key_of(name)
        self._world = world
        self._ask = ask
        self._filler = world.rng(name).randbytes(value_bytes)
        self._write_count = 0
        self._was_collected = False

    @property
    def is_removed(self):
        return self.fate in REMOVALS

    async def create(self, ttl_s):
        """Write the first value. Only a key whose fate is `expires` gets the TTL."""
        await self._write(self._filler, ttl_s if self.fate == "expires" else None)

    async def discard_hints(self):
        """Leave the repair to other mechanisms. A hint would also prevent collection."""
        encoded = encode_key(self.key)

        async def discard(node):
            for target, state in node.stores.copy_and_hints_of(encoded)[1].items():
                await await_commit(
                    partial(node.stores.hints.remove_delivered, target, encoded, state)
                )

        for node in list(self._world.running_nodes()):
            await self._world.call(node.view.me, discard)

    async def meet_fate(self, has_arrived):
        """Change the key. Overwrites continue until the event `has_arrived` is set."""
        if self.fate == "deleted":
            await self._repeat_until_acknowledged("DELETE", path_of(self.key), b"")
            await self._spread_removal()
        elif self.fate == "replaced_and_expires":
            await self._write(b"", ttl_s=1)
            await self._spread_removal()
        while self.fate == "overwritten" and not has_arrived.is_set():
            await self._write(self._filler)
            await asyncio.sleep(OVERWRITE_PAUSE_S)
        if self.is_removed:
            self.expected = None

    async def _spread_removal(self):
        """Let read repair bring the removal to the slow node, which collection requires."""
        for _ in range(SPREADING_READS_MAX):
            await asyncio.sleep(RETRY_PAUSE_S)
            if len({*self.clocks()}) == 1:
                return
            await self.trigger_read_repair()

    async def trigger_read_repair(self):
        await self._ask("GET", f"{path_of(self.key)}?r=3", b"")

    async def _write(self, filler, ttl_s=None):
        self._write_count += 1
        name = f"v{self._write_count}".encode().ljust(NAME_BYTES)
        query = f"?ttl_s={ttl_s}" if ttl_s else ""
        await self._repeat_until_acknowledged("PUT", path_of(self.key) + query, name + filler)
        self.expected = name

    async def _repeat_until_acknowledged(self, method, path, body):
        for _ in range(ATTEMPTS_MAX):
            reply = await self._ask(method, path, body)
            if reply.outcome is Outcome.ACKNOWLEDGED:
                return reply
            await asyncio.sleep(RETRY_PAUSE_S)
        raise AssertionError(f"{method} {path} keeps failing: {reply.failure}")

    def clocks(self):
        """The clock of each primary's copy; None if it has no copy or is not running."""
        world = self._world
        encoded = encode_key(self.key)
        nodes = [
            world.machines[name].node for name in primaries(next(world.running_nodes()), self.key)
        ]
        return [node.stores.objects.clock(encoded) if node else None for node in nodes]

    def is_on_all_primaries(self):
        return all(self.clocks())

    def has_returned(self):
        """Whether a node holds a value, although an earlier call found the key collected."""
        world = self._world
        held = copies_by_node(world, self.key).values()
        states = [state for copy, hints in held for state in (copy, *hints.values()) if state]
        if not states and len(held) == len(world.names):
            self._was_collected = True
        now_ms = next(world.running_nodes()).wall_ms()
        return self._was_collected and not all(is_dead(state, now_ms) for state in states)

    async def read(self):
        """Read all replicas. Returns the value's name, or None if the key is missing."""
        reply = await self._repeat_until_acknowledged("GET", f"{path_of(self.key)}?r=3&pr=3", b"")
        if reply.status == 404:
            return None
        is_intact = reply.body[NAME_BYTES:] == self._filler
        return reply.body[:NAME_BYTES] if is_intact else "a damaged value"
