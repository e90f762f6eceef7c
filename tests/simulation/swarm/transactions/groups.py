"""A few keys that transactions share: sends commands for them, and records their history."""

import math
from collections import Counter
from dataclasses import replace

from dynamo.core.ids import Key
from dynamo.features.redis.api.databases import DATABASES
from tests.simulation.support.checks import Outcome, Violation
from tests.simulation.support.redis_clients import Error, RedisConnection
from tests.simulation.swarm.transactions.history import (
    Call,
    SearchTooLong,
    traces_of_failures,
    unexplained_calls,
)
from tests.simulation.swarm.transactions.model import NO_SUCH_KEY

OPEN_MAX = 7
"""Of the writes with an unknown outcome in one history. Each doubles the search, or worse."""

GHOST = "ghost"
"""A key that transactions lock, but that no committed transaction creates."""

FILLER = "filler"
"""The prefix of keys that only make a command or a pipeline longer, and are never read."""

WATCH_FAILED = "a watched key has changed"


class KeyGroup:
    """The keys of one Redis database.

    Attributes:
        strings, collections: the names of the keys of each type.
        collection_type: "list" or "set".
        shortages: the periods in which a disk was full, as lists of two times.
    """

    def __init__(self, world, database, strings, collections=(), collection_type="list"):
        self.world = world
        self.database = database
        self.strings = list(strings)
        self.collections = list(collections)
        self.collection_type = collection_type
        self.history = []
        self.shortages = []
        self.violations = []
        self.counts = Counter()

    @property
    def names(self):
        return self.strings + self.collections

    @property
    def is_used_up(self):
        return sum(call.is_open and bool(call.error) for call in self.history) >= OPEN_MAX

    def key(self, name):
        return Key(*DATABASES[self.database], name.encode())

    def read_command(self, name):
        """The command that returns a key's whole value."""
        if name not in self.collections:
            return ("GET", name)
        return ("LRANGE", name, "0", "-1") if self.collection_type == "list" else ("SMEMBERS", name)

    def deletions(self):
        """Commands that delete all keys, even while the disks are full."""
        return [("DEL", *self.names)]

    def connect(self, node):
        return RedisConnection(self.world, node)

    async def send(self, connection, *commands):
        """The replies to commands in this database, which do not enter the history."""
        selected, *replies = await connection.send(f"SELECT {self.database}", *commands)
        return replies if selected == "OK" else [selected] * len(commands)

    async def command(self, node, *words):
        """Send one command on a new connection, and return its call."""
        return (await self.pipeline(self.connect(node), [words]))[0]

    async def pipeline(self, connection, commands):
        """Send commands at once, and return their calls. A WATCH has one call for each key."""
        calls = []
        sources = []
        for at, command in enumerate(commands):
            parts = [("WATCH", key) for key in command[1:]] if command[0] == "WATCH" else [command]
            calls += [self._begin(connection, [part], follows=calls.copy()) for part in parts]
            sources += [at] * len(parts)
        replies = await self.send(connection, *commands)
        for call, at in zip(calls, sources, strict=True):
            self._end(call, [replies[at]])
        return calls

    async def multi(self, connection, commands, watches=()):
        """Send MULTI, the commands and EXEC, and return the call."""
        call = self._begin(connection, commands, watches=list(watches))
        *_, reply = await self.send(connection, "MULTI", *commands, "EXEC")
        if reply is None:
            reply = Error(WATCH_FAILED)
        self._end(call, reply if isinstance(reply, list) else [reply])
        return call

    async def read_all(self, node):
        """Read all keys in one transaction."""
        return await self.multi(self.connect(node), list(map(self.read_command, self.names)))

    def _begin(self, connection, commands, **relations):
        call = Call(list(commands), connection.node, self.world.true_time_s(), **relations)
        if not all(key.startswith(FILLER) for key in call.keys or [""]):
            self.history.append(call)
        return call

    def _end(self, call, replies):
        errors = [reply for reply in replies if isinstance(reply, Error) and reply != NO_SUCH_KEY]
        if len(errors) == len(replies):
            call.error = errors[0]
            call.failed_s = self.world.true_time_s()
            call.outcome = Outcome.UNKNOWN if "outcome unknown" in call.error else Outcome.FAILED
        else:
            # What begins in the same instant of the virtual clock comes after this call.
            call.ended_s = math.nextafter(self.world.true_time_s(), call.began_s)
            call.outcome = Outcome.ACKNOWLEDGED
            call.replies = [
                sorted(reply) if command[0] == "SMEMBERS" else reply
                for command, reply in zip(call.commands, replies, strict=True)
            ]
        kind = "MULTI" if len(call.commands) > 1 else call.commands[0][0]
        self.counts[f"transactions: {kind} {call.outcome.value}"] += 1
        self.world.trace.note_readable_event(f"database {self.database}: {call}")

    def report(self, rule, text):
        self.violations.append(Violation(rule=rule, key=f"database {self.database}", text=text))

    def judge(self, error_s, evicts_from_s):
        """Apply the invariants of `history.py`."""
        for text in traces_of_failures(self.history, [call.replies for call in self.history]):
            self.report("no trace", text)
        try:
            if calls := unexplained_calls(self._calls_to_order(), error_s, evicts_from_s):
                lines = ["no order explains the last of these calls", *map(str, calls)]
                self.report("serializable", "\n    ".join(lines))
            self.counts["transaction histories judged"] += 1
        except SearchTooLong:
            self.counts["transaction histories without a verdict"] += 1

    def _calls_to_order(self):
        return [part for call in self.history for part in self._atomic_parts(call)]

    def _atomic_parts(self, call):
        """If a full disk has no room for its locks, a DEL deletes its keys one by one."""
        name, *keys = call.commands[0]
        meets_shortage = any(
            began_s <= call.ended_s and call.began_s <= ended_s
            for began_s, ended_s in self.shortages
        )
        if name != "DEL" or len(call.commands) > 1 or len(keys) < 2 or not meets_shortage:
            return [call]
        return [replace(call, commands=[("DISCARD", key)], replies=[None]) for key in keys]
