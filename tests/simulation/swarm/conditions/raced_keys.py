"""Conditional writes that race in an ordinary bucket, with default quorums, under any faults.

winners    at most one of the writes that name the same version is acknowledged
rejected   a write that got `412` or a definite error is never read
lost       a winner is in the final read, unless a write that may have succeeded replaced it
"""

import json
from collections import Counter, defaultdict

from tests.simulation.support.calm import TRIES_MAX
from tests.simulation.support.checks import Outcome, Violation
from tests.simulation.swarm.conditions.http_ports import path_of

MISSING = ("If-None-Match", "*")


class RacedKey:
    """One key. Each client writes a unique value, on the condition of a recent read."""

    is_used_up = False

    def __init__(self, world, ports, key, note):
        self.key, self.violations, self.counts = key, [], Counter()
        self._world, self._ports, self._note = world, ports, note
        self._rng = world.rng(f"raced {key.key}")
        self._path = f"{path_of(key)}/versions"
        self._values_by_condition = {MISSING: set()}
        self._winners_by_condition = defaultdict(list)
        self._maybe_replaced, self._rejected, self._final = set(), set(), set()

    async def ask(self, node):
        """Read the key, and write on the condition of one of the last two versions seen."""
        await self._read(node)
        condition = self._rng.choice([*self._values_by_condition][-2:])
        self.counts["raced writes"] += 1
        value = f"v{self.counts['raced writes']}"
        body = json.dumps({"value": value}).encode()
        reply = await self._ports.ask(node, "PUT", self._path, dict([condition]), body)
        self._world.trace.note_readable_event(f"{value} if {condition} at {node}: {reply}")
        self._note(node, f"{value} if {condition}", reply.outcome, reply.failure)
        self.counts[f"raced {reply.status}"] += 1
        if reply.status == 412 or reply.outcome is Outcome.FAILED:
            self._rejected.add(value)
            return
        self._maybe_replaced |= self._values_by_condition[condition]
        if reply.status == 200:
            self._winners_by_condition[condition].append(value)

    async def _read(self, node, query=""):
        """The key's values; None if the read failed."""
        reply = await self._ports.ask(node, "GET", self._path + query)
        if reply.status == 404:
            return set()
        if reply.status != 200:
            return None
        values = {entry["value"] for entry in json.loads(reply.body)["values"]}
        self._values_by_condition["If-Match", reply.headers["etag"]] = values
        return values

    async def read_at_last(self):
        for _ in range(TRIES_MAX):
            node = self._rng.choice([one.view.me for one in self._world.running_nodes()])
            if (values := await self._read(node, "?r=all")) is not None:
                self._final = values
                return
        self._broken("lost", "the final read failed")

    def judge(self, _clock_error_s):
        for condition, winners in self._winners_by_condition.items():
            if len(winners) > 1:
                self._broken("winners", f"{winners} all succeeded with {condition}")
            for value in set(winners) - self._final - self._maybe_replaced:
                self._broken("lost", f"{value} won, but the key ends as {self._final}")
        for value in self._rejected & set().union(*self._values_by_condition.values()):
            self._broken("rejected", f"{value} was read")

    def _broken(self, rule, text):
        self.violations.append(Violation(rule=rule, key=self.key.key.decode(), text=text))
