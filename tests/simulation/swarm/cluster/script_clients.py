"""Clients that send scripts, in worlds of the swarm that have Redis clients, and their rules.

lost, ...   a rate limit's increments and expiries are judged as commands are (`reference.py`)
winners     of the compare-and-sets that expect one value, at most one is acknowledged
replaced    the value of that one is shown, or one that came of it
holders     a lock that scripts take, extend and release has one holder at a time
loaded      a script that was loaded is known to every node
"""

import asyncio
import itertools
import math
from dataclasses import dataclass, field

from chaos.simulation.links import Cut
from dynamo.core.ids import Key
from dynamo.features.redis.api import scripts
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.rules.scripts import script_sha1
from tests.simulation.support.checks import Outcome
from tests.simulation.support.redis_clients import CHANGES_MAX, Error, RedisClients, _Key
from tests.simulation.support.reference import Change

_IF_HELD = "if (redis.call('get', KEYS[1]) or 'nil') ~= ARGV[1] then return 0 end "
_SET = "redis.call('set', KEYS[1], ARGV[2], unpack(ARGV, 3)) return 1"

SWAP = _IF_HELD + _SET
EXTEND = _IF_HELD + "return redis.call('pexpire', KEYS[1], ARGV[2])"
RELEASE = _IF_HELD + "return redis.call('del', KEYS[1])"
COUNT = "redis.call('incrby', KEYS[1], ARGV[1]) return redis.call('pexpire', KEYS[1], ARGV[2])"
CHECK_AND_COUNT = "redis.call('get', KEYS[1]) " + COUNT


def evaluate(source, key, *arguments):
    """The line of a script."""
    return f'EVAL "{source}" 1 {key} ' + " ".join(map(str, arguments))


class _Limit(_Key):
    """The counter of a rate limit."""

    def draw(self):
        n, ttl_s = len(self.reference.changes), self._rng.choice([*self._ttls_s, 30, 30])
        source = self._rng.choice([COUNT, COUNT, CHECK_AND_COUNT])
        line = evaluate(source, self.name, 4**n, round(1000 * ttl_s))
        self.reference.changes.append(change := Change(line, frozenset({f"{n}"}), ttl_s=ttl_s))
        return [line], change


@dataclass(slots=True)
class _Register:
    """A key that only compare-and-sets change.

    Attributes:
        swaps: by the new value: the expected one, and the change.
        reads: when each began, and the value.
    """

    name: str
    swaps: dict = field(default_factory=dict)
    reads: list = field(default_factory=list)

    def history(self, value):
        """A value and those that it came of."""
        return [value, *(self.history(self.swaps[value][0]) if value in self.swaps else ())]

    def broken(self):
        won = {new: swap for new, swap in self.swaps.items() if swap[1].is_acknowledged}
        for (old, one), (other_old, other) in itertools.combinations(won.values(), 2):
            if old == other_old:
                yield "winners", f"{one}, and {other}"
        for began_s, shown in self.reads:
            for new, (_, change) in won.items():
                if change.ended_s < began_s and new not in self.history(shown):
                    yield "replaced", f"{shown} is shown at {began_s:.3f} s, after {change}"


class ScriptClients(RedisClients):
    """All scripting clients of a simulation, and the replies that they received."""

    def __init__(self, world, commands):
        super().__init__(world, commands)
        self._rng, self._numbers = world.rng("scripts"), itertools.count()
        self._are_at_work = bool(commands.styles) and self._rng.random() < 0.7
        self._registers, self._held, self._loaded = [_Register("register0")], [], set()

    @property
    def keys(self):
        """All that they may have written."""
        names = [key.name for key in (*self._keys, *self._registers)] + ["lock"]
        keys = [Key(*DATABASES[0], name.encode()) for name in names]
        keys += [
            scripts.script_storage_key(script_sha1(one.encode())) for one in (SWAP, EXTEND, RELEASE)
        ]
        return keys if self._are_at_work else []

    async def run(self, until_s):
        """Let them work."""
        if not self._are_at_work:
            return
        async with asyncio.TaskGroup() as self._group:
            self._trouble = self._group.create_task(asyncio.sleep(0))
            for step in self._rng.sample([self._count, self._swap, self._swap, self._lock], 2):
                self._group.create_task(self._repeat(step, until_s))

    def _burst(self, name, step):
        """Several clients at once. Some meet a paused primary, or a cut link between two."""
        if self._trouble.done() and self._rng.random() < self._commands.paused:
            trouble = self._pause(name, step) if self._rng.random() < 0.3 else self._dispute(name)
            self._trouble = self._group.create_task(trouble)
        for _ in range(self._rng.choice([1, 2, 3])):
            self._group.create_task(step())

    async def _run(self, source, key, *arguments):
        """Run a script by its SHA-1, and load it first if nobody has."""
        if source not in self._loaded:
            [reply] = await self._send(f'SCRIPT LOAD "{source}"')
            self._loaded |= set() if isinstance(reply, Error) else {source}
        line = " ".join(map(str, (script_sha1(source.encode()).decode(), 1, key, *arguments)))
        change, was_loaded = Change(line, began_s=self._world.true_time_s()), source in self._loaded
        owners = self._primaries(Key(*DATABASES[0], key.encode()))
        node = self._rng.choice([*owners[:2], *owners[:2], None])
        [reply] = await self._send(f"EVALSHA {line}", node=node)
        if was_loaded and str(reply).startswith("NOSCRIPT"):
            self._broken("loaded", key, source)
        self._note(change, reply, self._world.true_time_s())
        self.counts[f"scripts {change.outcome.value}"] += 1
        return change

    async def _dispute(self, name):
        """Cut the link between the first two primaries of a key."""
        world, owners = self._world, self._primaries(Key(*DATABASES[0], name.encode()))[:2]
        if len(owners) == 2:
            for link in (owners, owners[::-1]):
                world.network.cut(*link, Cut.REFUSE)
            await asyncio.sleep(self._rng.uniform(1.0, 4.0))
            for link in (owners, owners[::-1]):
                world.network.heal(*link)

    async def _count(self):
        if not self._keys or len(self._keys[-1].reference.changes) >= CHANGES_MAX:
            name = f"limit{len(self._keys)}"
            self._keys.append(_Limit(name, "counter", self._commands, self._rng))
        key = self._keys[-1]
        self._burst(key.name, lambda: self._ask(key))

    async def _swap(self):
        if sum(one.is_acknowledged for _, one in self._registers[-1].swaps.values()) > CHANGES_MAX:
            self._registers.append(_Register(f"register{len(self._registers)}"))
        register = self._registers[-1]

        async def swap():
            if (old := await self._look(register)) is not None:
                new = f"v{next(self._numbers)}"
                register.swaps[new] = old, Change(new, began_s=self._world.true_time_s())
                register.swaps[new] = old, await self._run(SWAP, register.name, old, new)

        self._burst(register.name, swap)

    async def _look(self, register):
        began_s = self._world.true_time_s()
        [reply] = await self._send(f"GET {register.name}")
        if isinstance(reply, Error):
            return None
        register.reads.append((began_s, reply or "nil"))
        return reply or "nil"

    async def _lock(self):
        self._burst("lock", self._hold)

    async def _hold(self):
        """Take the lock, extend it, and release it, also if it was not won, as Redlock does."""
        rng, now_s = self._rng, self._world.true_time_s
        token, ttl_s = f"t{next(self._numbers)}", rng.choice(self._commands.ttls_s)
        ttl_ms = round(1000 * ttl_s)
        change, leases = await self._run(SWAP, "lock", "nil", token, "PX", ttl_ms), []
        while change.is_acknowledged:
            leases.append((change.ended_s, change.began_s + ttl_s - self._commands.error_s))
            await asyncio.sleep(min(ttl_s, 2) * rng.choice([0.1, 0.5, 0.99]))
            extension = rng.choice([(EXTEND, "lock", token), (SWAP, "lock", token, token, "PX")])
            if rng.random() < 0.5:
                break
            change = await self._run(*extension, ttl_ms)
        until_s = math.inf if change.is_acknowledged else change.began_s
        if rng.random() < 0.7 and change.outcome is not Outcome.FAILED:
            until_s = min(until_s, now_s())
            await self._run(RELEASE, "lock", token)
        self._held += [(token, from_s, min(to_s, until_s)) for from_s, to_s in leases]

    async def broken_rules(self):
        """Read each key when all is well again, and judge all."""
        for register in self._registers if self._are_at_work else ():
            await self._look(register)
            for rule, text in dict(register.broken()).items():
                self._broken(rule, register.name, text)
        for one, other in itertools.combinations(self._held, 2):
            if one[0] != other[0] and max(one[1], other[1]) < min(one[2], other[2]):
                self._broken("holders", "lock", f"{one}, and {other}")
        return await super().broken_rules()
