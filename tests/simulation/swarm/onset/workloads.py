"""The kinds of request that the availability guarantee covers, over HTTP and the Redis protocol.

Each workload instance uses fresh keys for only a few requests, so later writes rarely mask a loss.
"""

import asyncio
import json
import re
from dataclasses import replace

from dynamo.core.ids import Bucket, Key
from dynamo.features.redis.api.databases import DATABASES
from tests.simulation.support.checks import Outcome
from tests.simulation.support.copies import primaries
from tests.simulation.support.redis_clients import Error
from tests.simulation.support.sockets import RedisSocket
from tests.simulation.swarm.conditions.http_ports import bucket_path_of
from tests.simulation.swarm.engine import workload as engine
from tests.simulation.swarm.onset.history import History, Request

BUCKET_TYPES = {
    "siblings": {"allow_mult": True},
    "strict": {"allow_mult": True, "sloppy_quorum": False},
    "consistent": {"consistent": True},
    "counters": {"datatype": "counter"},
    "sets": {"datatype": "set"},
}
SLOPPY_DATABASE = 1
COUNTER_BASE = 10
"""Write n adds 10 ** n to a counter, so each digit shows how often one write was applied."""


def _parse_values(text):
    return tuple(map(int, re.findall(r"<(\d+)>", str(text))))


def _parse_counter(total):
    digits = reversed(str(total))
    return tuple(number for number, digit in enumerate(digits) for _ in range(int(digit)))


class Workload:
    """Sends requests for its own keys and records them. Subclasses implement `_exchange`.

    Attributes:
        merges: concurrent writes are all kept.
        needs_majority: requests need a majority of the primaries, and reads are never stale.
        has_one_coordinator: even a primary forwards writes, to the first primary.
        context_share: the fraction of writes that send the context of the latest read.
    """

    bucket = Bucket(b"siblings", b"b")
    verbs = ("get", "get", "get", "put", "put", "put", "delete")
    merges, needs_majority, has_one_coordinator = True, False, False
    key_count, context_share = 1, 0.0

    def __init__(self, world, ports, name, n=3):
        self._world, self._ports, self._name, self._rng = world, ports, name, world.rng(name)
        node = next(world.running_nodes())
        self.histories = []
        for key in (name + "+" * number for number in range(self.key_count)):
            nodes = primaries(node, Key(*self.bucket, key.encode()), n)
            self.histories.append(History(key, frozenset(nodes), first_primary=nodes[0]))

    async def send(self, node, verb):
        """Send one request for all of the workload's keys."""
        now_s, requests = self._world.loop.time, []
        has_context = verb != "get" and self._rng.random() < self.context_share
        for history in self.histories:
            request = Request(number=len(history.requests), verb=verb, node=node, began_s=now_s())
            if has_context and (reads := history.reads) and reads[-1].values:
                request.basis = reads[-1]
            history.requests.append(request)
            requests.append(request)
        await self._exchange(*requests)
        for request in requests:
            request.ended_s = now_s()

    async def _ask_http(self, request, method, path, headers, body=""):
        path = f"{bucket_path_of(self.bucket)}/{path}"
        reply = await self._ports.ask(request.node, method, path, headers, body.encode())
        request.status = reply.status
        request.outcome = Outcome.ACKNOWLEDGED if reply.status == 404 else reply.outcome
        request.error = "" if request.succeeded else reply.failure
        return reply


class Siblings(Workload):
    context_share, query, value_bytes = 0.7, "", 0

    async def _exchange(self, request, **headers):
        headers |= {"Content-Type": "text/plain", "Accept": "multipart/mixed, */*;q=0.5"}
        if request.basis:
            headers["X-Riak-Vclock"] = request.basis.context
        body = f"<{request.number}>".ljust(self.value_bytes) if request.verb == "put" else ""
        path = f"keys/{self._name}{self.query}"
        reply = await self._ask_http(request, request.verb.upper(), path, headers, body)
        request.values = _parse_values(reply.body)
        request.shows_tombstone = b"X-Riak-Deleted: true" in reply.body
        request.context = reply.headers.get("x-riak-vclock")
        return reply


class LastWriteWins(Siblings):
    bucket, merges, context_share = Bucket(b"default", b"b"), False, 0.3


class Traced(Siblings):
    query = "?trace=true"


class Session(Siblings):
    """Has one sequential client, whose reads must reflect all of its writes."""

    _token = "new"

    async def _exchange(self, request):
        reply = await super()._exchange(request, **{"X-Dynamo-Session": self._token})
        self._token = reply.headers.get("x-dynamo-session", self._token)


class Strict(Siblings):
    bucket, needs_majority = Bucket(b"strict", b"b"), True


class Consistent(Siblings):
    bucket, needs_majority = Bucket(b"consistent", b"b"), True
    context_share, has_one_coordinator = 1.0, True


class Bulk(Workload):
    key_count, context_share = 3, 0.7

    async def _exchange(self, *requests):
        first, items = requests[0], [{"key": history.name} for history in self.histories]
        for item, request in zip(items, requests, strict=True):
            if request.verb == "put":
                item["value"] = f"<{request.number}>"
            if request.basis:
                item["context"] = request.basis.context
        body = json.dumps({"keys": items})
        reply = await self._ask_http(first, "POST", f"bulk/{first.verb}", {}, body)
        if not first.succeeded:
            return
        for request, result in zip(requests, json.loads(reply.body)["results"], strict=True):
            request.status, request.error = result["status"], result.get("error", "")
            request.values = _parse_values(result.get("values"))
            request.context = result.get("context")
            failure = Outcome.FAILED if result.get("definite") else Outcome.UNKNOWN
            request.outcome = failure if request.error else Outcome.ACKNOWLEDGED


class HttpSet(Workload):
    bucket, verbs = Bucket(b"sets", b"b"), ("get", "put")
    _parse = staticmethod(_parse_values)

    def _update(self, number):
        return {"add": f"<{number}>"}

    async def _exchange(self, request):
        path, headers = f"datatypes/{self._name}", {"Content-Type": "application/json"}
        if request.verb == "put":
            body = json.dumps(self._update(request.number))
            await self._ask_http(request, "POST", path, headers, body)
        elif (reply := await self._ask_http(request, "GET", path, {})).status == 200:
            request.values = self._parse(json.loads(reply.body)["value"])


class HttpCounter(HttpSet):
    bucket = Bucket(b"counters", b"b")
    _parse = staticmethod(_parse_counter)

    def _update(self, number):
        return {"increment": COUNTER_BASE**number}


class RedisString(Workload):
    database, merges, has_one_coordinator = SLOPPY_DATABASE, False, True
    _parse = staticmethod(_parse_values)

    @property
    def bucket(self):
        return DATABASES[self.database]

    def _update(self, number):
        return "SET", self._name, f"<{number}>"

    def _commands(self, number):
        return {
            "get": ("GET", self._name),
            "put": self._update(number),
            "delete": ("DEL", self._name),
        }

    async def _exchange(self, request):
        commands = self._commands(request.number)
        socket = RedisSocket(self._world, request.node)
        _, reply = await socket.pipeline(("SELECT", self.database), commands[request.verb])
        socket.close()
        if isinstance(reply, Error):
            request.error = str(reply)
            request.outcome = Outcome.FAILED if reply.startswith("TRYAGAIN") else Outcome.UNKNOWN
            return
        request.outcome = Outcome.ACKNOWLEDGED
        if request.verb == "get" and reply is not None:
            request.values = self._parse(reply)


class RedisCounter(RedisString):
    verbs, merges = ("get", "put"), True
    _parse = staticmethod(_parse_counter)

    def _update(self, number):
        return "INCRBY", self._name, COUNTER_BASE**number


class OrderedRedisCounter(RedisCounter):
    database, needs_majority = 0, True


class KindsOfRequest(engine.Workload):
    """A part of the swarm that sends these kinds of request.

    Attributes:
        sloppy_properties: those of the sloppy Redis database, and of the sloppy bucket types.
    """

    sloppy_properties = {"sloppy_quorum": True}

    def configure(self, options):
        options = super().configure(options)
        types = dict(options.cluster.bucket_types)
        for name in ("plain", "siblings", "counters", "sets"):
            types[name] = types[name] | self.sloppy_properties
        return replace(options, cluster=replace(options.cluster, bucket_types=types))

    async def set_up(self):
        await self.site.set_properties(DATABASES[SLOPPY_DATABASE], self.sloppy_properties)
        await asyncio.sleep(1)


WORKLOADS = (
    Siblings,
    LastWriteWins,
    Traced,
    Session,
    Strict,
    Consistent,
    Bulk,
    HttpSet,
    HttpCounter,
    RedisString,
    RedisCounter,
    OrderedRedisCounter,
)
