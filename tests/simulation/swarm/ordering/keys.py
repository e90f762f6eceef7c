"""One key of a Redis database: sends commands, keeps their history, and has it judged."""

import asyncio
import math
from collections import Counter
from itertools import chain, dropwhile

from dynamo.core.ids import Key
from dynamo.features.redis.api.databases import DATABASES
from tests.simulation.support.checks import Outcome, Violation
from tests.simulation.support.redis_clients import Error, RedisConnection
from tests.simulation.swarm.ordering.operations import (
    BITS_MAX,
    ORDERED_READS,
    POPS,
    SEMANTICS,
    Invocation,
    as_numbers,
)
from tests.simulation.swarm.ordering.rules import SearchTooLong, broken_in_order, has_order, up_to

PLAIN_READS, LINEARIZABLE_READS = 2, 3
"""The numbers of two databases. The first has opted out of the default guarantees."""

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
    """A key whose commands are recorded and checked.

    Attributes:
        kinds: the mix of commands for this key. For a collection, the first one adds members.
        first: the key's value before `history`.
        flushes: the flushes of its database, which are also part of its history.
        evicts_from_s: the time from which the key may be evicted.
        on_reply: called with each invocation, its start time on the loop's clock, and any error.
    """

    def __init__(self, world, database, name, mix, ttls_s, on_reply):
        self.key, self.kinds = Key(*DATABASES[database], name.encode()), mix.split()
        self.first, self.history, self.violations, self.counts = None, [], [], Counter()
        self.on_reply, self.flushes, self.evicts_from_s = on_reply, [], math.inf
        self.has_members = self.kinds[0] in ORDERED_READS
        self.has_ttls = any("{ttl_ms}" in SEMANTICS[kind].lines for kind in self.kinds)
        self._added = [(0,)]
        self._world, self.database, self.name, self._ttls_s = world, database, name, ttls_s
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

    async def ask_pipeline(self, node):
        """Send a few commands of its mix at once."""
        kinds = [kind for kind in self.kinds if kind != "watch"]
        sent = []
        for kind in self._rng.choices(kinds, k=self._rng.choice([2, 3])):
            sent.append(one := self._begin_drawn(node, kind, self._last_seen))
            one.follows = sent[-2] if len(sent) > 1 else None
        lines = [one.lines(self.name) for one in sent]
        selected, *replies = await RedisConnection(self._world, node).send(
            f"SELECT {self.database}", *chain(*lines)
        )
        for one, own in zip(sent, lines, strict=True):
            self._end_with(one, [selected, *replies[: len(own)]])
            del replies[: len(own)]

    async def _transaction(self, connection):
        """As redis-py's `transaction`: WATCH, read, and then write if the key has not changed."""
        read = await self._invoke(connection, "get", before=[f"WATCH {self.name}"])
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
        one = self._begin_drawn(connection.node, kind, expected)
        one.is_watched = bool(before)
        replies = await connection.send(f"SELECT {self.database}", *before, *one.lines(self.name))
        self._end_with(one, replies)
        return one

    def _begin_drawn(self, node, kind, expected):
        if kind in POPS.values():
            expected = self._rng.choice([1, 1, 3])
        elif "{named}" in SEMANTICS[kind].lines:
            expected = self._rng.choice(self._added[-6:])[: 1 if kind == "lrem" else 12]
        elif kind not in ("ifeq", "swap", "watch"):
            expected = None
        return self.begin(node, kind, expected)

    def _end_with(self, one, replies):
        errors = [reply for reply in replies if isinstance(reply, Error)]
        self.end(one, (errors or replies)[-1])

    def begin(self, node, kind, expected=None, members=0):
        """Enter a command into the history. The caller sends it, and calls `end` or `withdraw`."""
        world, lines = self._world, SEMANTICS[kind].lines
        one = Invocation(kind, world.true_time_s(), node=node, sent_s=world.loop.time())
        one.is_plain_read = one.is_read and "EVAL" not in lines and self.database == PLAIN_READS
        one.ttl_s = self._rng.choice(self._ttls_s) if "{ttl_ms}" in lines else 0.0
        one.expected = expected
        if kind in ORDERED_READS or ("{bit}" in lines and not one.is_read):
            one.bit = self._unused(members)
        self.history.append(one)
        return one

    def end(self, one, reply):
        """Enter the reply of a command."""
        error = reply if isinstance(reply, Error) else None
        if error:
            one.outcome = error.outcome
            if not error.endswith(("TimeoutError", "ProcessDied")):
                one.failed_s = self._world.true_time_s()
        elif one.kind == "watch" and reply is None:
            one.outcome = Outcome.FAILED
        else:
            # What begins in the same instant of the virtual clock comes after it.
            one.ended_s = math.nextafter(self._world.true_time_s(), one.began_s)
            one.outcome = Outcome.ACKNOWLEDGED
            one.reply = self.value_in(reply) if one.shows_all else as_numbers(reply)
            self._last_seen = one.reply if one.is_read else one.bit or None
            self.counts[f"ordering {one.kind}"] += 1
        self.counts[f"ordering {one.outcome.value}"] += 1
        self._world.trace.note_readable_event(f"{self.name:.12} {one} {error or ''}")
        self.on_reply(one, one.sent_s, error)

    def withdraw(self, one):
        """A command was answered without a place in the order, as a blocking pop that times out."""
        self.history.remove(one)
        self.on_reply(one, one.sent_s, None)

    def observe(self, kind, began_s, reply):
        """Record the key's state, as revealed by a reply that just arrived, as a plain read."""
        self.history.append(_plain_read(kind, began_s, self._world.true_time_s(), reply))

    def _unused(self, members=0):
        """A new bit, or new members."""
        if not self.has_members:
            self._bits += 1
            return 1 << self._bits - 1
        first, count = self._added[-1][-1] + 1, members or self._rng.choice([1, 1, 2, 12])
        self._added.append(tuple(range(first, first + count)))
        return self._added[-1]

    def new_value(self, name):
        """The lines that make another key of this type, and its value."""
        kind = self.kinds[0] if self.has_members else "hset" if "hget" in self.kinds else "set"
        one = Invocation(kind, 0, bit=self._unused())
        return one.lines(name), one.applied_to(None, None)[0][0]

    @property
    def _ordered_read(self):
        return ORDERED_READS.get(self.kinds[0], "hread" if "hget" in self.kinds else "read")

    def whole_read(self, name):
        """The lines that read a key of this type."""
        return Invocation(self._ordered_read, 0).lines(name)

    def value_in(self, reply):
        """The model's value for the reply to a read of the whole key."""
        if not self.has_members:
            return as_numbers(reply)
        return (tuple if self.kinds[0] in POPS else frozenset)(as_numbers(reply)) or None

    async def read_at_last(self):
        """The value by an ordered read, which must be answered now that all is well."""
        for _ in range(LAST_READS_MAX):
            read = await self.ask(self._rng.choice(self._world.names), self._ordered_read)
            if read.is_acknowledged:
                return read.reply
            await asyncio.sleep(0.5)
        self.broken([("answers", f"in the calm, {read}")])
        return None

    def judge(self, error_s):
        """Apply the rules of a strict database."""
        try:
            self.broken(
                broken_in_order(self._with_flushes(), self.first, error_s, self.evicts_from_s)
            )
            self.counts["ordering histories judged"] += 1
        except SearchTooLong:
            self.counts["ordering histories without a verdict"] += 1

    def may_show(self, kind, began_s, ended_s, reply, error_s):
        """Whether a plain read may have had a reply. A history without an order allows any."""
        *before, read = up_to(_plain_read(kind, began_s, ended_s, reply), self._with_flushes())
        model = self.first, error_s, self.evicts_from_s
        try:
            return has_order([*before, read], *model) or not has_order(before, *model)
        except SearchTooLong:
            return True

    def _with_flushes(self):
        """Flushes that ended before the first command matter only beside an unknown one."""
        first_s = min((one.began_s for one in self.history), default=0)
        flushes = [one for one in self.flushes if one.outcome is not Outcome.FAILED]
        flushes = dropwhile(lambda one: one.ended_s < first_s, flushes)
        return sorted([*self.history, *flushes], key=lambda one: one.began_s)

    def broken(self, found):
        """Report violations, given as rules with their evidence."""
        self.violations += [
            Violation(rule=rule, key=self.name[:12], text=text) for rule, text in found
        ]


def _plain_read(kind, began_s, ended_s, reply):
    done = Outcome.ACKNOWLEDGED
    return Invocation(kind, began_s, ended_s, reply=reply, outcome=done, is_plain_read=True)


async def configure_databases(world):
    """Set the properties of the database `PLAIN_READS`, and wait until all nodes know them."""
    bucket = DATABASES[PLAIN_READS]
    changes = {"linearizable_reads": False, "independent_keys": True}
    await world.call(world.names[0], lambda node: node.bucket_properties.change(bucket, changes))
    await world.wait_until_healthy()
