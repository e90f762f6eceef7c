"""Sequential clients, which know exactly what each of their reads must return.

Each client uses fresh keys for a few requests, so that later writes rarely mask a lost one.
"""

import asyncio
import json

from dynamo.core.ids import Bucket
from tests.simulation.support.checks import Violation
from tests.simulation.swarm.onset.workloads import (
    Bulk,
    HttpSet,
    LastWriteWins,
    RedisString,
    Siblings,
    Traced,
)

PLAIN_BUCKET = Bucket(b"plain", b"b")
THINK_S = (0.002, 0.05)
"""The minimum gives consecutive writes different timestamps."""


class Plain(LastWriteWins):
    bucket = PLAIN_BUCKET


class LargeValues(Plain):
    """Its values are padded to the size in the plan."""


class PlainTraced(Traced):
    bucket, merges = PLAIN_BUCKET, False


class PlainBulk(Bulk):
    bucket, merges = PLAIN_BUCKET, False


class HttpSetMember(HttpSet):
    """A delete removes the member that the first request added."""

    async def _exchange(self, request):
        if request.verb != "delete":
            await super()._exchange(request)
            return
        path, headers = f"datatypes/{self._name}", {"Content-Type": "application/json"}
        await self._ask_http(request, "POST", path, headers, json.dumps({"remove": "<0>"}))


class RedisSetMember(RedisString):
    merges = True

    def _commands(self, number):
        return {
            "get": ("SMEMBERS", self._name),
            "put": ("SADD", self._name, f"<{number}>"),
            "delete": ("SREM", self._name, "<0>"),
        }


class RedisHashField(RedisString):
    merges = True

    def _commands(self, number):
        return {
            "get": ("HVALS", self._name),
            "put": ("HSET", self._name, "field", f"<{number}>"),
            "delete": ("HDEL", self._name, "field"),
        }


WORKLOADS = (
    Plain,
    LargeValues,
    PlainTraced,
    PlainBulk,
    RedisString,
    Siblings,
    Bulk,
    HttpSetMember,
    RedisSetMember,
    RedisHashField,
)
SCRIPTS = (
    "put get",
    "put put",
    "put delete",
    "delete get put",
    "put get put get",
    "get put get delete get",
)


class SequentialClient:
    """Sends one request at a time, each through a random node.

    If the workload keeps concurrent writes, its reads may be stale during a stall. The client then
    only deletes, without a context, a value that it stored before the stall.
    """

    def __init__(self, world, workload):
        self._world, self.workload = world, workload
        self._rng = world.rng(f"client/{workload.histories[0].name}")

    async def prepare(self):
        """Store the initial value. Some keys start out missing instead."""
        if self.workload.merges or self._rng.random() < 0.5:
            await self.send("put")

    async def run(self, delay_s):
        await asyncio.sleep(delay_s)
        script = "delete" if self.workload.merges else self._rng.choice(SCRIPTS)
        for verb in script.split():
            await self.send(verb)
            await asyncio.sleep(self._rng.uniform(*THINK_S))

    async def send(self, verb):
        requests = self.workload.histories[0].requests
        has_current_context = requests and requests[-1].verb == "get"
        self.workload.context_share = 0.7 if has_current_context else 0
        await self.workload.send(self._rng.choice(self._world.names), verb)

    def violations(self):
        """Yield each key's first wrong result. The last request must be a read after recovery."""
        for history in self.workload.histories:
            if found := find_wrong_result(history.requests):
                rule, request = found
                lines = [request, f"primaries {sorted(history.primaries)}", *history.requests]
                text = "\n    ".join(map(str, lines))
                rule = f"{rule} in {type(self.workload).__name__}"
                yield Violation(rule=rule, key=history.name, text=text)


def find_wrong_result(requests):
    """Return the first violated rule with its request, or None if all results are correct."""
    expected = ()
    for request in requests:
        if not request.succeeded:
            return "failed request", request
        if request.verb != "get":
            expected = (request.number,) if request.verb == "put" else ()
        elif request.values != expected:
            if request is not requests[-1]:
                return "stale read", request
            return "lost update" if expected else "lost delete", request
    return None
