"""Planned restarts, combined with everything that can make resuming an actor unsafe."""

import asyncio
from contextlib import suppress

from chaos.simulation.process import ProcessDied
from chaos.simulation.world import until
from dynamo.core.cluster.lineage import START_BYTES
from dynamo.core.encoding.codec import encode_value
from dynamo.core.ids import encode_key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.core.values import Value
from dynamo.errors import DynamoError
from dynamo.storage.disk.lineage import record_process_start
from dynamo.storage.tables import Table
from dynamo.storage.tree_index import state_digest
from tests.simulation.support.accidents import restore, snapshot_of, startup_refusal
from tests.simulation.support.asking import get, key_of, put, seen_in
from tests.simulation.support.checks import Violation
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.restoring import restore_backups, take_backups

KEYS = [key_of(f"k{number}") for number in range(4)]
READ, WRITE = ReadQuorum(n=3, r=3), WriteQuorum(n=3, w=3)

EVENTS = (
    "restart",
    "crash",
    "snapshot",
    "old_ticket",
    "clone",
    "cluster_rollback",
    "backup",
    "rebalance",
    "drop",
    "failed_commit",
    "downgrade",
    "damaged_ticket",
)


class Operator:
    """Has one method for each of `EVENTS`, which takes the name of the affected node."""

    def __init__(self, world):
        self.violations = []
        self._world = world
        self._rng = world.rng("operator")
        self._rounds = 0

    async def write(self):
        """Update every key concurrently through every node, and check that no value is lost."""
        self._rounds += 1
        await asyncio.gather(*map(self._write_key, KEYS))

    async def _write_key(self, key):
        world = self._world
        names = [name for name in world.names if world.machines[name].is_serving]
        values = {name: f"{name}/{self._rounds}" for name in names}
        # Write before reading, because read repair would show a node the dots that it has lost.
        await asyncio.gather(*(put(world, name, key, values[name], WRITE) for name in names))
        # An emptied node does not count towards read quorums until it has been rebuilt.
        rebuilds = [world.node(name).stores.rebuild for name in names]
        await until(lambda: all(rebuild.has_all_data for rebuild in rebuilds), within_s=120)
        seen = seen_in(await get(world, names[0], key, READ))
        await put(world, names[0], key, f"merged/{self._rounds}", WRITE, context=seen.context)
        if lost := {*values.values()} - seen.values:
            self.violations.append(Violation(rule="lost write", key=str(key), text=str(lost)))

    def _dots(self, name):
        return self._world.node(name).stores.objects.dot_generator

    async def _stop(self, name):
        actor = self._dots(name).actor
        await self._world.stop(name)
        return actor

    async def _start(self, name, *, unsafe_actor=None):
        """Start a node, on an empty disk if its peers detect a rollback."""
        world, machine = self._world, self._world.machines[name]
        await world.start(name)
        await until(lambda: machine.is_serving or machine.gave_up, within_s=60)
        if startup_refusal(machine):
            world.crash(name)
            world.wipe(name)
            await world.start(name)
        elif self._dots(name).actor == unsafe_actor:
            text = f"resumed {unsafe_actor.hex()}"
            self.violations.append(Violation(rule="unsafe actor", key=name, text=text))
        await world.wait_until_healthy(within_s=120)

    async def _snapshot_and_continue(self, name):
        await self._stop(name)
        snapshot = snapshot_of(self._world.machines[name])
        await self._start(name)
        await self.write()
        return snapshot

    async def restart(self, name):
        """Restart a node while writes are in flight."""
        writes = asyncio.gather(*(self._try_put(name, key) for key in KEYS))
        await asyncio.sleep(self._rng.uniform(0, 0.01))
        await self._stop(name)
        await writes
        await self._start(name)

    async def _try_put(self, name, key):
        with suppress(DynamoError, ProcessDied, asyncio.CancelledError):
            await put(self._world, name, key, f"in flight/{self._rounds}", WRITE)

    async def crash(self, name):
        actor = self._dots(name).actor
        self._world.crash(name)
        await self._start(name, unsafe_actor=actor)

    async def snapshot(self, name):
        """Restore a snapshot whose ticket has already been redeemed."""
        snapshot = await self._snapshot_and_continue(name)
        self._world.crash(name)
        restore(self._world.machines[name], snapshot)
        await self._start(name)

    async def old_ticket(self, name):
        """Restore a snapshot while a peer holds the token of a later shutdown."""
        snapshot = await self._snapshot_and_continue(name)
        await self._stop(name)
        restore(self._world.machines[name], snapshot)
        await self._start(name)

    async def clone(self, name):
        """Run a copy of a stopped node on another machine, and then the original."""
        world = self._world
        if f"{name}-twin" in world.machines:
            return
        await self._stop(name)
        twin = world.add_duplicate_node(name, copied=True)
        await world.start(twin)
        await asyncio.sleep(3)
        await self.write()
        world.retire(twin)
        await self._start(name)

    async def cluster_rollback(self, name):
        """Roll back all disks to a moment at which one node was stopped."""
        world = self._world
        await self._stop(name)
        snapshots = {other: snapshot_of(world.machines[other]) for other in world.names}
        await self._start(name)
        await self.write()
        for other, snapshot in snapshots.items():
            world.crash(other)
            restore(world.machines[other], snapshot)
        await world.start_all()

    async def backup(self, name):
        """Restore backups that were made while one node was stopped."""
        await self._stop(name)
        copies = take_backups(self._world, self._world.names)
        await self._start(name)
        await self.write()
        restore_backups(self._world, copies)
        await self._world.start_all()

    async def rebalance(self, name):
        """Move all partitions away from a node and back, with a restart during each move."""
        for weight in (0, 1):
            await change_membership(self._world, MembershipChanges(weight={name: weight}))
            await asyncio.sleep(self._rng.choice((0.05, 1, 10)))
            await self.restart(name)
            await self.write()

    async def drop(self, name):
        """Drop a node's copies, as a finished move does, and restart it."""

        async def drop_copies(node):
            objects = node.stores.objects
            states = {key: objects.get(key) for key in map(encode_key, KEYS)}
            digests = {key: state_digest(key, state) for key, state in states.items() if state}
            return objects.drop_unread_objects(digests, lambda _error: None)

        has_dropped = await self._world.call(name, drop_copies)
        actor = await self._stop(name)
        await self._start(name, unsafe_actor=actor if has_dropped else None)

    async def failed_commit(self, name):
        """Stop a node whose last write will not fit on its own disk."""
        machine = self._world.machines[name]

        async def write_locally(node):
            def make_state(state, actor, count):
                return state.write(actor, encode_value(Value(body=b"lost")), {}, count)

            node.stores.objects.write_batch([(encode_key(KEYS[0]), make_state)], errors.append)

        errors = []
        machine.stall_s, machine.disk.full = lambda: 1.0, True
        await self._world.call(name, write_locally)
        actor = await self._stop(name)
        assert any(errors)
        machine.stall_s, machine.disk.full = lambda: 0.0, False
        await self._start(name, unsafe_actor=actor)

    async def downgrade(self, name):
        """Imitate a release that records its start, but leaves the ticket on the disk."""
        actor = await self._stop(name)
        record_process_start(self._world.machines[name].lineage, self._rng.randbytes(START_BYTES))
        await self._start(name, unsafe_actor=actor)

    async def damaged_ticket(self, name):
        actor = await self._stop(name)
        with suppress(KeyError):  # a node that has not written stores no ticket
            self._world.corrupt(name, Table.META, b"actor", self._rng)
        await self._start(name, unsafe_actor=actor)
