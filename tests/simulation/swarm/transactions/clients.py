"""The requests that clients send for a group of keys. A mix names methods of `Clients`."""

import asyncio
import itertools

from tests.simulation.swarm.transactions.groups import FILLER, GHOST
from tests.simulation.swarm.transactions.model import APPEND_SCRIPT

MIXES = (
    "multi multi bystander snapshot get",
    "multi transfer bystander append get get",
    "multi multi set set get snapshot",
    "exchange exchange set set get",
    "watch watch append snapshot",
    "watch skew skew set",
    "mset mset delete mget mget get",
    "mset msetnx msetnx delete set mget",
    "rename rename set append mget exists",
    "pipeline pipeline mget get multi",
    "append append set mget mget exists",
    "multi doomed delete listing snapshot",
    "multi watch skew exchange mset msetnx delete rename pipeline set append get mget snapshot",
)
"""A fault that many kinds of request would hide shows among few."""

PIPELINE_SETS = 9
"""Enough for a node to run them as one transaction."""


class Clients:
    """Each public method sends one request for a group of keys through a node."""

    def __init__(self, world, plan, listings):
        self._plan = plan
        self._listings = listings
        self._rng = world.rng("transaction clients")
        self._numbers = itertools.count(1)

    def new_token(self):
        padding = self._rng.randbytes(self._plan.padding_bytes // 2).hex()
        return f"<{next(self._numbers)}>{padding}"

    def _some(self, names, least=2):
        return self._rng.sample(names, self._rng.randint(least, min(len(names), 3)))

    def _ttl_ms(self):
        return str(self._rng.choice(self._plan.ttls_ms))

    def _set_command(self, name):
        has_ttl = self._plan.ttls_ms and self._rng.random() < 0.4
        return ("SET", name, self.new_token(), *(("PX", self._ttl_ms()) if has_ttl else ()))

    def _addition(self, group, name):
        if name in group.strings:
            return ("APPEND", name, self.new_token())
        tokens = [self.new_token() for _ in range(self._rng.choice([1, 1, 5]))]
        return ("RPUSH" if group.collection_type == "list" else "SADD", name, *tokens)

    def _write(self, group, name, *, may_pop=True):
        choices = [self._addition(group, name)] * 6 + [("DEL", name)]
        if name in group.strings:
            choices += [self._set_command(name)] * 2
            choices += [("SET", name, self.new_token(), "NX"), ("GETDEL", name)]
            choices.append(("EVAL", APPEND_SCRIPT, "1", name, self.new_token()))
        elif may_pop:
            choices += [("LPOP" if group.collection_type == "list" else "SPOP", name)] * 4
        if self._plan.ttls_ms:
            choices += [("PEXPIRE", name, self._ttl_ms())] * 2 + [("PERSIST", name)]
        return self._rng.choice(choices)

    def _mixed_commands(self, group):
        commands = []
        for name in self._some(group.names):
            read = group.read_command(name)
            may_pop = all(command[0] != "SPOP" for command in commands)
            write = self._write(group, name, may_pop=may_pop)
            addition = self._addition(group, name)
            commands += self._rng.choice(
                [[write], [write], [read], [read, write], [write, addition, read]]
            )
        return commands

    def _pairs(self, names):
        return [word for name in names for word in (name, self.new_token())]

    async def get(self, group, node):
        await group.command(node, *group.read_command(self._rng.choice(group.names)))

    async def set(self, group, node):
        await group.command(node, *self._set_command(self._rng.choice(group.strings)))

    async def append(self, group, node):
        """Any ordered write of one key."""
        await group.command(node, *self._write(group, self._rng.choice(group.names)))

    async def mget(self, group, node):
        await group.command(node, "MGET", *self._some(group.strings))

    async def exists(self, group, node):
        """EXISTS is atomic inside a MULTI."""
        await group.multi(group.connect(node), [("EXISTS", *group.names), ("GET", GHOST)])

    async def snapshot(self, group, node):
        await group.read_all(node)

    async def mset(self, group, node):
        await group.command(node, "MSET", *self._pairs(self._some(group.strings)))

    async def msetnx(self, group, node):
        await group.command(node, "MSETNX", *self._pairs(self._some(group.strings)))

    async def delete(self, group, node):
        await group.command(node, "DEL", *self._some([*group.names, GHOST]))

    async def rename(self, group, node):
        names = self._rng.choice([group.strings, group.collections or group.strings])
        await group.command(node, "RENAME", *self._rng.sample(names, 2))

    async def multi(self, group, node):
        await group.multi(group.connect(node), self._mixed_commands(group))

    async def transfer(self, group, node):
        """Add to several keys."""
        commands = [self._addition(group, name) for name in self._some(group.names)]
        return await group.multi(group.connect(node), commands)

    async def exchange(self, group, node):
        """Read and overwrite keys, which reveals a plain SET that slips between two locks."""
        commands = []
        for name in self._some(group.strings):
            commands += [("GET", name), self._set_command(name)]
        await group.multi(group.connect(node), commands)

    async def watch(self, group, node):
        watched = self._some(group.names, least=1)
        await self._watch_and_exec(group, node, watched, self._mixed_commands(group))

    async def skew(self, group, node):
        """Write one key if another is unchanged. Two of these must not both miss the other."""
        watched, written = self._rng.sample(group.names[:2], 2)
        await self._watch_and_exec(group, node, [watched], [self._addition(group, written)])

    async def _watch_and_exec(self, group, node, watched, commands):
        connection = group.connect(node)
        reads = map(group.read_command, watched)
        calls = await group.pipeline(connection, [("WATCH", *watched), *reads])
        if all(call.is_acknowledged for call in calls):
            await asyncio.sleep(self._rng.choice([0.0, 0.0, 0.01, 0.1]))
            await group.multi(connection, commands, watches=calls[: len(watched)])

    async def doomed(self, group, node):
        """Try to create the ghost key in a transaction whose watched key has changed."""
        connection = group.connect(node)
        name = self._rng.choice(group.strings)
        [watch] = await group.pipeline(connection, [("WATCH", name)])
        change = await group.command(node, "APPEND", name, self.new_token())
        if watch.is_acknowledged and change.is_acknowledged:
            commands = [("SET", GHOST, self.new_token()), self._addition(group, name)]
            await group.multi(connection, commands, watches=[watch])

    async def pipeline(self, group, node):
        """Plain SETs, of which three are for the group's keys."""
        commands = [("SET", f"{FILLER}{number}", "x") for number in range(PIPELINE_SETS)]
        for at in self._rng.sample(range(PIPELINE_SETS), 3):
            commands[at] = self._set_command(self._rng.choice(group.strings))
        await group.pipeline(group.connect(node), commands)

    async def bystander(self, group, node):
        """A transaction on other keys, which needs a slot while the group's keys are locked."""
        name = f"{FILLER}{next(self._numbers)}"
        await group.command(node, "MSET", f"{name}a", "x", f"{name}b", "x")

    async def flush(self, group, node):
        await group.command(node, "FLUSHDB")

    async def listing(self, group, node):
        await self._listings.list_keys(group, node)
