"""Redis clients for swarm simulations. `reference.py` checks the replies that they receive.

Each simulation chooses some *styles* at random. Each style uses one key and switches to a new key
after a few commands, because every unknown outcome weakens the checks for that key. Commands are
sent in bursts through several nodes. During some commands, a primary of the key is paused.
"""

import asyncio
import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from chaos.simulation.process import ProcessDied
from dynamo.api.logins import ConnectionOrigin
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import AddInteger, Update
from dynamo.core.ids import Key
from dynamo.errors import DynamoError
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.server.commands.command import RedisClient
from dynamo.features.redis.server.session import RedisSession
from dynamo.node.requests.scope import RequestScope
from dynamo.storage.memory_engine import SimulatedDisk
from tests.simulation.support.calm import count_primaries, request_with_retries
from tests.simulation.support.checks import Outcome, Violation
from tests.simulation.support.copies import primaries
from tests.simulation.support.reference import (
    EVERYTHING,
    Change,
    Extension,
    Read,
    Reference,
    kept_alive,
)
from tests.simulation.support.service import HEALTHY

STYLES = {
    "counter": "incr incr incr set setex setex getset getex expire expire persist del",
    "window": "incr setex",
    "text": "set setex setxx mset append append getex expire persist del",
    "hash": "hset hset hincrby hincrby hdel expire expire persist del",
    "set": "sadd sadd sadd srem expire expire persist del",
    "lease": "lease lease lease lease lease lease lease lease lease del",
    "field": "hsetnx",
    "prize": "set getdel getdel getdel",
}
"""The changes that are drawn for a key. They are methods of `_Key`."""

SORTED = {
    "ranking": "zadd zadd zincrby zincrby zrem zremrange expire persist del",
    "queue": "zadd zadd zpopmin zpopmin",
    "raffle": "sadd sadd spop spop",
}
"""More of them, for sorted sets and pops. A world draws these apart from the others."""

_STEPS = STYLES | SORTED

ALONE = ("sliding", "rename", "multi", "scan", "contest")
"""Styles that are methods of `RedisClients`."""

SLIDING = {
    "sliding": {"allow_mult": True, "sloppy_quorum": True, "w": 1, "dw": 1},
    "majority": {"allow_mult": True, "sloppy_quorum": False},
}
"""The bucket types of the style `sliding`, which goes through the API of data types."""

CLIENTS = 3
CHANGES_MAX = 24
WAIT_S = 8.0

_READS = {"hash": "HGETALL", "field": "HVALS", "set": "SMEMBERS", "raffle": "SMEMBERS"}
_RANKS = {"ranking": "ZRANGE {} 0 -1 WITHSCORES", "queue": "ZRANGE {} 0 -1"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Commands:
    """What these clients do.

    Attributes:
        ttls_s: one is drawn for each TTL.
        paused: the share of bursts in whose middle a node is paused.
        has_wrong_clock: one clock may be wrong, so its node knows the time less exactly.
    """

    styles: Sequence[str] = ()
    ttls_s: Sequence[float] = (0.5, 1, 3)
    pause_s: float = 0.3
    paused: float = 0.1
    has_wrong_clock: bool = False
    has_suspends: bool = False

    @property
    def error_s(self):
        """Of the cluster's time: the skew of right clocks, or the round trip to them."""
        return 1.1 if self.has_wrong_clock else 0.06


class Error(str):
    """An error reply."""

    __slots__ = ()

    @property
    def outcome(self):
        """Of the command, by the manual's table of errors."""
        is_unknown = self.startswith("ERR outcome unknown")
        return Outcome.UNKNOWN if is_unknown else Outcome.FAILED


class RedisConnection:
    """A connection to the Redis port of a node. It ends with the node's process."""

    def __init__(self, world, node):
        self.node = node
        self._world = world
        self._api = world.machines[node].api
        self._session = None

    async def ask(self, *commands):
        """The replies to a pipeline: lines, or tuples of words."""

        async def ask(api):
            if self._session is None:
                origin = ConnectionOrigin("127.0.0.1", True, False)
                self._session = RedisSession(RedisClient(api, origin, api.new_answer_memory(), 1))
            self._session.feed("".join(map(_framed, commands)).encode())
            answers = b""
            while self._session.has_input:
                answers += await self._session.answer_next_batch()
            return answers

        lines = iter((await self._world.ask(self.node, ask)).decode().splitlines())
        return [_reply(lines) for _ in commands]

    async def send(self, *commands):
        """As `ask`, with an error for each command if the node does not answer."""
        machine = self._world.machines[self.node]
        if not machine.is_serving or machine.api is not self._api:
            return [Error("TRYAGAIN not serving")] * len(commands)
        try:
            return await asyncio.wait_for(self.ask(*commands), WAIT_S)
        except (ProcessDied, TimeoutError) as error:
            return [Error(f"ERR outcome unknown: {type(error).__name__}")] * len(commands)


async def redis(world, node, *commands):
    """`RedisConnection.ask` on a new connection."""
    return await RedisConnection(world, node).ask(*commands)


async def send(world, node, *commands):
    """`RedisConnection.send` on a new connection."""
    return await RedisConnection(world, node).send(*commands)


async def answer_of(world, node, request):
    """The answer to a request through `api/`, or an `Error` as from `send`."""
    if not world.machines[node].is_serving:
        return Error("TRYAGAIN not serving")
    try:
        return await asyncio.wait_for(world.ask(node, request), WAIT_S)
    except DynamoError as error:
        return Error(f"{'TRYAGAIN' if error.definite else 'ERR outcome unknown:'} {error}")
    except (ProcessDied, TimeoutError) as error:
        return Error(f"ERR outcome unknown: {type(error).__name__}")


def _framed(command):
    if isinstance(command, str):
        return f"{command}\r\n"
    return f"*{len(command)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in command)


def _reply(lines):
    line = next(lines)
    kind = line[0]
    rest = line[1:]
    if kind in "+-":
        return rest if kind == "+" else Error(rest)
    if kind == ":":
        return int(rest)
    if rest == "-1":
        return None
    return next(lines) if kind == "$" else [_reply(lines) for _ in range(int(rest))]


def _change(key, update, asked, api):
    return api.datatypes.apply_operations(
        key, update, asked, RequestScope(0.5), return_content=True
    )


def _has_space(disk):
    return not disk.full and disk.bytes_max == SimulatedDisk().bytes_max


def digits(number):
    """The items of a sum of powers of 4. One that counts twice is an item that nobody has added."""
    digits = [int(number) >> 2 * at & 3 for at in range(int(number).bit_length())]
    return {f"{at}" if digit == 1 else f"{at} twice" for at, digit in enumerate(digits) if digit}


def _increments(n):
    return {"adds": frozenset({f"{n}"})}


class _Key:
    """One key, and its commands. Each returns its lines and a `Change`, for the item `n`."""

    def __init__(self, name, style, commands, rng):
        self.name = name
        self.style = style
        self.reference = Reference(commands.error_s)
        self.read = f"{_READS.get(style, 'GET')} {name}"
        self.read = _RANKS[style].format(name) if style in _RANKS else self.read
        self.changes_max = rng.choice([2, 3, 6, CHANGES_MAX])
        self._ttls_s = commands.ttls_s
        self._rng = rng

    def draw(self):
        n = len(self.reference.changes)
        ttl_s = self._rng.choice(self._ttls_s)
        step = getattr(self, "_" + self._rng.choice(_STEPS[self.style].split()))
        lines, effects = step(n, ttl_s, round(1000 * ttl_s))
        lines = [line.format(key=self.name) for line in lines.split("; ")]
        change = Change("; ".join(lines), **effects)
        self.reference.changes.append(change)
        return lines, change

    def is_settled(self, by_s):
        """Whether each TTL that it may have is over by then."""
        return all(
            change.ttl_s in (None, math.inf) or change.began_s + WAIT_S + change.ttl_s < by_s
            for change in self.reference.changes
        )

    def items(self, reply):
        match self.style:
            case _ if not reply:
                return frozenset()
            case "counter" | "window":
                return frozenset(digits(reply))
            case "hash" | "ranking":
                fields = dict(zip(reply[::2], reply[1::2], strict=True))
                return frozenset(digits(fields.pop("sum", 0)) | fields.keys())
            case "set" | "field" | "queue" | "raffle":
                return frozenset(reply)
        return frozenset(reply.split(",")[:-1])

    def _text(self, n):
        return 4**n if self.style in ("counter", "window") else f"{n},"

    def _assigns(self, n, ttl_s=math.inf):
        return {"adds": frozenset({f"{n}"}), "removes": EVERYTHING, "ttl_s": ttl_s}

    def _set(self, n, *_):
        return f"SET {{key}} {self._text(n)}", self._assigns(n)

    def _mset(self, n, *_):
        return f"MSET {{key}} {self._text(n)} {{key}}:other x", self._assigns(n)

    def _setxx(self, n, *_):
        return f"SET {{key}} {self._text(n)} XX", self._assigns(n)

    def _getset(self, n, *_):
        return f"GETSET {{key}} {self._text(n)}", self._assigns(n)

    def _setex(self, n, ttl_s, ttl_ms):
        return f"SET {{key}} {self._text(n)} PX {ttl_ms}", self._assigns(n, ttl_s)

    def _lease(self, n, ttl_s, ttl_ms):
        claim = {"adds": frozenset({f"{n}"}), "ttl_s": ttl_s, "is_claim": True}
        return f"SET {{key}} {n}, NX PX {ttl_ms}", claim

    def _hsetnx(self, n, *_):
        return f"HSETNX {{key}} holder {n}", {"adds": frozenset({f"{n}"}), "is_claim": True}

    def _append(self, n, *_):
        return f"APPEND {{key}} {n},", {"adds": frozenset({f"{n}"})}

    def _incr(self, n, *_):
        return f"INCRBY {{key}} {4**n}", _increments(n)

    def _hincrby(self, n, *_):
        return f"HINCRBY {{key}} sum {4**n}", _increments(n)

    def _hset(self, n, *_):
        lines = f"MULTI; HSET {{key}} {n}a 1; HSET {{key}} {n}b 1; EXEC"
        return lines, {"adds": frozenset({f"{n}a", f"{n}b"})}

    def _hdel(self, n, *_):
        old = self._rng.randrange(n + 1)
        return f"HDEL {{key}} {old}a {old}b", {"removes": frozenset({f"{old}a", f"{old}b"})}

    def _sadd(self, n, *_):
        return f"SADD {{key}} {n}", {"adds": frozenset({f"{n}"})}

    def _srem(self, n, *_):
        old = self._rng.randrange(n + 1)
        return f"SREM {{key}} {old}", {"removes": frozenset({f"{old}"})}

    def _zadd(self, n, *_):
        return f"ZADD {{key}} {-1 - n} m{n}", {"adds": frozenset({f"m{n}"})}

    def _zincrby(self, n, *_):
        return f"ZINCRBY {{key}} {4**n} sum", _increments(n)

    def _zrem(self, n, *_):
        old = self._rng.randrange(n + 1)
        return f"ZREM {{key}} m{old}", {"removes": frozenset({f"m{old}"})}

    def _zremrange(self, n, *_):
        old = self._rng.randrange(n + 1)
        removes = frozenset({f"m{old}", f"m{old + 1}"})
        return f"ZREMRANGEBYSCORE {{key}} {-2 - old} {-1 - old}", {"removes": removes}

    def _zpopmin(self, *_):
        return "ZPOPMIN {key}", {"removes": EVERYTHING}  # until its reply tells what

    def _spop(self, *_):
        return "SPOP {key} 1", {"removes": EVERYTHING}

    def _expire(self, _n, ttl_s, ttl_ms):
        return f"PEXPIRE {{key}} {ttl_ms}" + self._rng.choice(["", "", " NX"]), {"ttl_s": ttl_s}

    def _getex(self, _n, ttl_s, ttl_ms):
        return f"GETEX {{key}} PX {ttl_ms}", {"ttl_s": ttl_s}

    def _persist(self, *_):
        return "PERSIST {key}", {"ttl_s": math.inf}

    def _del(self, *_):
        return "DEL {key}", {"removes": EVERYTHING}

    def _getdel(self, *_):
        return "GETDEL {key}", {"removes": EVERYTHING}


class RedisClients:
    """All Redis clients of a simulation, and the replies that they received."""

    def __init__(self, world, commands):
        self.counts = Counter()
        self._world = world
        self._commands = commands
        self._rng = world.rng("redis")
        self._keys = []
        self._current = {}
        self._sliding = {}
        self._violations = []
        self._renamed = []

    @property
    def keys(self):
        """All that they may have written."""
        names = [name for key in self._keys for name in (key.name, f"{key.name}:other")]
        names += ["multi", *self._renamed, *(f"{name}:new" for name in self._renamed)]
        drawn = [Key(*DATABASES[0], name.encode()) for name in names]
        return drawn + list(self._sliding) if self._commands.styles else []

    async def run(self, until_s):
        """Let them work."""
        styles = self._commands.styles
        drawn = [style for style in styles if style in _STEPS]
        async with asyncio.TaskGroup() as group:

            async def burst():
                key = self._key(self._rng.choice(drawn))
                for _ in range(self._rng.choice([1, 1, 2, 3, 4])):
                    group.create_task(self._ask(key))
                if self._rng.random() < self._commands.paused:
                    group.create_task(self._pause(key.name, partial(self._ask, key)))

            steps = [burst] * CLIENTS if drawn else []
            steps += [getattr(self, f"_{style}_once") for style in styles if style in ALONE]
            for step in steps:
                group.create_task(self._repeat(step, until_s))

    async def _repeat(self, step, until_s):
        while self._world.loop.time() < until_s:
            await asyncio.sleep(self._rng.expovariate(1.0) * self._commands.pause_s * CLIENTS)
            await step()

    def _key(self, style):
        key = self._current.get(style)
        if key is None or len(key.reference.changes) >= key.changes_max:
            key = _Key(f"{style}{len(self._keys)}", style, self._commands, self._rng)
            self._current[style] = key
            self._keys.append(key)
        return key

    async def _pause(self, name, step):
        """Pause a primary of a key. A further `step` is begun before it goes on, and one after."""
        world = self._world
        rng = self._rng
        await asyncio.sleep(rng.choice([0.0, 10 ** rng.uniform(-4, -1.3)]))
        if not (owners := self._primaries(Key(*DATABASES[0], name.encode()))):
            return
        machine = world.machines[rng.choice([owners[0], owners[0], *owners])]
        if (process := machine.process) is None or machine.is_paused:
            return
        self.counts["pauses in commands"] += 1
        world.pause(machine.name)
        await asyncio.sleep(rng.uniform(0.3, 3.0))
        meanwhile = asyncio.create_task(step())
        await asyncio.wait([meanwhile], timeout=0.3)
        if machine.process is process:
            world.resume(machine.name)
        await asyncio.sleep(0.1)
        await asyncio.gather(meanwhile, step())

    def _primaries(self, key):
        serving = [node for node in self._world.running_nodes() if node.is_serving]
        return primaries(serving[0], key) if serving else []

    async def _send(self, *lines, node=None):
        """The replies of any node; an unknown outcome for each line if it does not answer."""
        world = self._world
        node = node or self._rng.choice(self._world.names)
        began_s = world.loop.time()
        replies = await send(world, node, *lines)
        failure = next((reply for reply in replies if isinstance(reply, Error)), None)
        kind = "script" if lines[0].startswith("EVAL") else "command"
        world.service.note(kind, node, began_s, failure)
        world.trace.note_readable_event(f"{'; '.join(lines)} at {node}: {replies}")
        return replies

    async def _ask(self, key):
        """A read, a change, or both as a pipeline."""
        if (choice := self._rng.random()) < 0.3 or len(key.reference.changes) >= CHANGES_MAX:
            await self._read(key)
        else:
            await self._change(key, then_reads=choice > 0.8)

    async def _change(self, key, node=None, *, then_reads=False):
        lines, change = key.draw()
        began_s = self._world.true_time_s()
        change.began_s = began_s
        reads = [key.read] if then_reads else []
        replies = await self._send(*lines, *reads, node=node)
        ended_s = self._world.true_time_s()
        reply = replies[len(lines) - 1]
        self._note(change, reply, ended_s)
        if change.text.startswith(("GETSET", "GETEX", "GETDEL")) and not isinstance(reply, Error):
            key.reference.reads.append(
                Read(change.text, began_s, ended_s, key.items(reply), change)
            )
            key.reference.taken += key.items(reply) if change.text.startswith("GETDEL") else ()
        if change.text.startswith(("ZPOPMIN", "SPOP")) and not isinstance(reply, Error):
            change.removes = frozenset(reply[:1])
            key.reference.taken += change.removes
            self.counts["members popped"] += len(change.removes)
        if len(replies) > len(lines) and not isinstance(replies[-1], Error):
            shown = key.items(replies[-1])
            key.reference.reads.append(Read(key.read, began_s, ended_s, shown, after=change))

    def _note(self, change, reply, ended_s):
        is_conditional = change.is_claim or not (change.adds or change.removes)
        is_conditional |= change.text.endswith("XX") or change.text.startswith("GETDEL")
        if isinstance(reply, Error):
            change.outcome = reply.outcome
            # A node that is paused may not even have read it, and no deadline counts a suspend.
            if not reply.endswith("TimeoutError") and not self._commands.has_suspends:
                change.stamped_by_s = ended_s + WAIT_S
        elif is_conditional and not reply:
            change.outcome = Outcome.FAILED  # it has found nothing to do
        else:
            change.outcome = Outcome.ACKNOWLEDGED
            change.ended_s = ended_s
            change.stamped_by_s = ended_s
            if change.is_claim:
                self.counts["leases won"] += 1
        self.counts[f"commands {change.outcome.value}"] += 1

    async def _read(self, key, node=None):
        began_s = self._world.true_time_s()
        [reply] = await self._send(key.read, node=node)
        if not isinstance(reply, Error):
            self.counts["commands that read"] += 1
            key.reference.reads.append(
                Read(key.read, began_s, self._world.true_time_s(), key.items(reply))
            )

    # -- styles with rules of their own ------------------------------------------------------------

    async def _contest_once(self):
        """A new key is changed at its first primary, which is paused, and then at another."""
        world = self._world
        rng = self._rng
        style = rng.choice(
            ["lease", "field", *(name for name in self._commands.styles if name in STYLES)]
        )
        key = _Key(f"{style}{len(self._keys)}", style, self._commands, rng)
        self._keys.append(key)
        if len(owners := self._primaries(Key(*DATABASES[0], key.name.encode()))) < 2:
            return
        machine = world.machines[owners[0]]
        asking = asyncio.create_task(self._change(key, owners[0]))
        await asyncio.sleep(rng.choice([0.0001, 10 ** rng.uniform(-4, -1.3)]))
        if (process := machine.process) is not None and not machine.is_paused:
            world.pause(machine.name)
            await asyncio.sleep(rng.uniform(1.0, 3.0))
            await self._change(key, owners[1])
            if machine.process is process:
                world.resume(machine.name)
        await asking
        await asyncio.sleep(0.1)
        await self._read(key)
        await asyncio.sleep(rng.uniform(0.0, 4.0))

    async def _multi_once(self):
        """Time stands still within an EXEC, and a TTL runs from when it takes effect."""
        ttl_ms = self._rng.choice([1, 500])
        lines = "MULTI", f"SET multi v PX {ttl_ms}", "GET multi", "PTTL multi", "EXEC"
        *_, reply = await self._send(*lines)
        if not isinstance(reply, Error) and reply != ["OK", "v", ttl_ms]:
            self._broken("multi", "multi", f"a TTL of {ttl_ms} ms gave {reply}")

    async def _rename_once(self):
        """The new key is written before the old one is deleted."""
        old = f"old{len(self._renamed)}"
        self._renamed.append(old)
        if await self._send(f"SET {old} v") == ["OK"]:
            [renamed] = await self._send(f"RENAME {old} {old}:new")
            found = [*await self._send(f"GET {old}"), *await self._send(f"GET {old}:new")]
            if found == [None, None] or (renamed == "OK" and (found[0] == "v" or not found[1])):
                self._broken("rename", old, f"after {renamed} the keys hold {found}")

    async def _scan_once(self):
        """A scan is a read of each key, whichever nodes go on with its cursor."""
        began_s = self._world.true_time_s()
        keys = list(self._keys)
        cursor = None
        listed = []
        while cursor != "0":
            [reply] = await self._send(f"SCAN {cursor or 0} COUNT 20")
            if isinstance(reply, Error):
                return
            cursor = reply[0]
            listed += reply[1]
        self.counts["scans"] += 1
        if len(set(listed)) < len(listed):
            self._broken("scan", "*", f"{sorted(listed)}")
        for key in keys:
            shown = None if key.name in listed else frozenset()
            key.reference.reads.append(Read("SCAN", began_s, self._world.true_time_s(), shown))

    async def _sliding_once(self):
        """A counter with a sliding TTL, of each type in turn. Most updates use one primary."""
        world = self._world
        rng = self._rng
        commands = self._commands
        is_strict = len(self._sliding) % 2 == 1
        key = Key(b"majority" if is_strict else b"sliding", b"b", b"k%d" % len(self._sliding))
        changes = []
        self._sliding[key] = changes
        ttl_s = 1.5 + commands.error_s
        home = None
        for n in range(CHANGES_MAX):
            owners = [node for node in self._primaries(key) if world.machines[node].is_serving]
            if not owners:
                return
            home = home if home in owners else rng.choice(owners)
            at = home if rng.random() < 0.8 else rng.choice(owners)
            is_last = n == CHANGES_MAX - 1
            change = Extension(
                f"{key} + 4**{n} at {at}", frozenset({f"{n}"}), began_s=world.true_time_s()
            )
            change.ttl_s = math.inf if is_last else ttl_s
            change.is_strict = is_strict
            changes.append(change)
            # A node that has heard no other clock goes by its own.
            w = 2 if commands.has_wrong_clock or is_strict else 1
            asked = RequestOptions(w=w, dw=1, pw=1, ttl_s=0 if is_last else ttl_s)
            update = Update((AddInteger(Kind.COUNTER, 4**n),))
            machine = world.machines[at]
            began_s = world.loop.time()
            change.process = machine.process
            change.has_own_copy = _has_space(machine.disk)
            try:
                asking = world.ask(at, partial(_change, key, update, asked))
                content = (await asyncio.wait_for(asking, 0.6)).content
                change.shown = frozenset(digits(content.value if content else 0))
                change.has_own_copy &= _has_space(machine.disk)
                change.is_healthy = world.service.state(at, began_s, 0) == HEALTHY
                change.outcome = Outcome.ACKNOWLEDGED
                change.ended_s = world.true_time_s()
            except DynamoError as error:
                change.outcome = Outcome.FAILED if error.definite else Outcome.UNKNOWN
                home = None
            except (ProcessDied, TimeoutError):
                return  # it may still give the key a TTL, after the last update has taken that away
            world.trace.note_readable_event(f"{change} shows {sorted(change.shown)}")
            await asyncio.sleep(rng.uniform(0.1, 0.6) if change.is_acknowledged else 0.05)

    # -- in the end --------------------------------------------------------------------------------

    async def broken_rules(self):
        """Read each key through two nodes, when all is well again, and judge all."""
        began_s = self._world.true_time_s()
        for key in self._keys:
            for node in self._rng.sample(self._world.names, min(2, len(self._world.names))):
                await self._read(key, node)
            last = key.reference.reads[-2:]
            if (
                key.is_settled(began_s)
                and len({read.shown for read in last if read.began_s >= began_s}) > 1
            ):
                self._broken("answers", key.name, ", and ".join(map(str, last)))
            for rule, text in dict(key.reference.broken()).items():
                self._broken(rule, key.name, text)
        for key, changes in self._sliding.items():
            await self._judge_sliding(key, changes)
        return self._violations

    async def _judge_sliding(self, key, changes):
        world = self._world
        r = count_primaries(self._world, key)

        def read(api):
            return api.datatypes.read(key, RequestOptions(r=r, pr=r), RequestScope(WAIT_S))

        found = await request_with_retries(world, key, partial(world.ask, world.names[0], read))
        if found is None:
            self._broken("answers", key.key.decode(), "in the calm, it cannot be read")
            return
        shown = digits(found.content.value if found.content else 0)
        possible = {
            item
            for change in changes
            if change.outcome is not Outcome.FAILED
            for item in change.adds
        }
        kept = kept_alive(changes, self._commands.error_s)
        self.counts["sliding increments"] += len(kept)
        for rule, items in ("slid away", kept - shown), ("definite", shown - possible):
            if items:
                self._broken(rule, key.key.decode(), f"{sorted(items)} of {sorted(shown)}")

    def _broken(self, rule, key, text):
        self._violations.append(Violation(rule=rule, key=key, text=text))
