"""One key of a Redis database: sends commands, keeps their history, and has it judged."""

import asyncio
import math
from collections import Counter

from dynamo.api.databases import DATABASES
from dynamo.core.ids import Key
from tests.simulation.ordering.operations import BITS_MAX, SEMANTICS, Invocation, as_numbers
from tests.simulation.ordering.rules import SearchTooLong, broken_in_order
from tests.simulation.support.checks import Outcome, Violation
from tests.simulation.support.redis_clients import Error, RedisConnection

PLAIN_READS, LINEARIZABLE_READS = 2, 3
"""The numbers of two databases. The second has the property `linearizable_reads`."""

MIXES = (
    "incr",
    "incr get",
    "incr add float read",
    "incr set read",
    "set get get",
    "set set read",
    "set getdel",
    "set del del get",
    "nx read",
    "nx nx get",
    "nx getdel",
    "nx del read",
    "set nx getdel",
    "set incr getdel get",
    "lease lease expire del get",
    "setex persist read read",
    "setex incr multi getex keepttl get",
    "set xx getset exchange del",
    "set swap ifeq read get",
    "watch watch set incr del",
    "incr set setex nx getdel read get persist expire add watch",
    "hincr hset hsetnx hdel hread hget",
    "hincr hincr hsetnx del expire persist hget",
)
"""The commands that are drawn for one key. A fault that many kinds would hide shows among few."""

OPEN_MAX = 7
"""Of the writes of one key whose outcome is not known. Each doubles the search, or worse."""

LAST_READS_MAX = 20


class JudgedKey:
    """The key.

    Attributes:
        first: its value before `history`.
        on_reply: is told each invocation, when it began by the loop's clock, and its error if any.
    """

    def __init__(self, world, database, name, mix, ttls_s, on_reply):
        self.key, self.kinds = Key(*DATABASES[database], name.encode()), mix.split()
        self.first, self.history, self.violations, self.counts = None, [], [], Counter()
        self.on_reply = on_reply
        self._world, self._database, self._name, self._ttls_s = world, database, name, ttls_s
        self._rng, self._bits, self._last_seen = world.rng(f"key {name}"), 0, None

    @property
    def is_used_up(self):
        unknown = sum(one.outcome is Outcome.UNKNOWN and not one.is_read for one in self.history)
        return unknown >= OPEN_MAX or self._bits >= BITS_MAX - OPEN_MAX

    async def ask(self, node, kind=None):
        """Send a command, by default any of its mix. Returns the invocation."""
        kind, connection = kind or self._rng.choice(self.kinds), RedisConnection(self._world, node)
        if kind == "watch":
            return await self._transaction(connection)
        return await self._invoke(connection, kind, self._last_seen)

    async def _transaction(self, connection):
        """As redis-py's `transaction`: WATCH, read, and then write if the key has not changed."""
        read = await self._invoke(connection, "get", before=[f"WATCH {self._name}"])
        if not read.is_acknowledged:
            return read
        await asyncio.sleep(self._rng.choice([0.0, 0.01, 0.3]))
        write = await self._invoke(connection, "watch", read.reply)
        for one in self.history if write.is_acknowledged else ():
            is_between = read.ended_s < one.began_s and one.ended_s < write.began_s
            if is_between and one.kind in ("set", "setex", "incr", "add", "watch"):
                self.broken([("watched", f"{write}, after {read}, and {one}")])
        return write

    async def _invoke(self, connection, kind, expected=None, before=()):
        world, lines = self._world, SEMANTICS[kind].lines
        one = Invocation(kind, world.true_s(), node=connection.node)
        one.is_plain_read = kind in ("get", "hget") and self._database == PLAIN_READS
        one.expected = expected if kind in ("ifeq", "swap", "watch") else None
        one.ttl_s = self._rng.choice(self._ttls_s) if "{ttl_ms}" in lines else 0.0
        if "{bit}" in lines and not one.is_read:
            one.bit, self._bits = 1 << self._bits, self._bits + 1
        self.history.append(one)
        began_s = world.loop.time()
        replies = await connection.send(f"SELECT {self._database}", *before, *one.lines(self._name))
        error = next((reply for reply in reversed(replies) if isinstance(reply, Error)), None)
        if error:
            one.outcome = error.outcome
        elif kind == "watch" and replies[-1] is None:
            one.outcome = Outcome.FAILED
        else:
            # What begins in the same instant of the virtual clock comes after it.
            one.ended_s = math.nextafter(world.true_s(), one.began_s)
            one.outcome = Outcome.ACKNOWLEDGED
            one.reply = as_numbers(replies[-1])
            self._last_seen = one.reply if one.is_read else one.bit or None
            self.counts[f"ordering {kind}"] += 1
        self.counts[f"ordering {one.outcome.value}"] += 1
        world.trace.note(f"{self._name}: {one} {error or ''}")
        self.on_reply(one, began_s, error)
        return one

    async def read_at_last(self):
        """The value by an ordered read, which must be answered now that all is well."""
        kind = "hread" if "hget" in self.kinds else "read"
        for _ in range(LAST_READS_MAX):
            read = await self.ask(self._rng.choice(self._world.names), kind)
            if read.is_acknowledged:
                return read.reply
            await asyncio.sleep(0.5)
        self.broken([("answers", f"in the calm, {read}")])
        return None

    def judge(self, error_s):
        """Apply the rules of a strict database."""
        try:
            self.broken(broken_in_order(self.history, self.first, error_s))
            self.counts["ordering histories judged"] += 1
        except SearchTooLong:
            self.counts["ordering histories without a verdict"] += 1

    def broken(self, found):
        """Report violations, given as rules with their evidence."""
        self.violations += [Violation(rule=rule, key=self._name, text=text) for rule, text in found]


async def make_reads_linearizable(world):
    """Set the property of the database `LINEARIZABLE_READS`, and wait until all nodes know it."""
    bucket, changes = DATABASES[LINEARIZABLE_READS], {"linearizable_reads": True}
    await world.call(world.names[0], lambda node: node.bucket_properties.change(bucket, changes))
    await world.all_well()
