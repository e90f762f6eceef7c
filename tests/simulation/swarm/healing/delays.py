"""The invariant that pending hints never delay a request beyond the availability guarantee.

A second fault keeps some hints from being delivered. Meanwhile, clients send requests for hinted
keys to nodes that can meet their quorums. The results may be stale, but they must be on time.
"""

import asyncio
import json
from typing import NamedTuple

from chaos.simulation.links import Cut
from dynamo.core.ids import Key
from dynamo.core.quorums.quorum import majority
from tests.simulation.support.checks import Violation
from tests.simulation.support.copies import primaries

NORMAL_WAIT_S = 0.3
GRACE_S = 1.0
SLOW_CONNECTION_S = 0.3
BACKLOG_BUCKET = "/types/siblings/buckets/backlog"
BACKLOG_KEYS = 120
BULK_KEYS = 20
COUNTERS = 6
REQUESTS = 40

_JSON = {"Content-Type": "application/json"}
_TEXT = {"Content-Type": "text/plain"}


class _Request(NamedTuple):
    node: str
    method: str
    path: str
    headers: dict = {}
    body: bytes = b""
    limit_s: float = NORMAL_WAIT_S


class DelayCheck:
    """Obstructs the delivery of hints, and times the requests that would wait for them."""

    def __init__(self, world, ports, plan):
        self._world = world
        self._ports = ports
        self._n = plan.n
        self._machines = plan.machines
        self._rng = world.rng("delays")
        self.violations = []

    async def write_counters(self, node):
        """Add data types to the backlog, since their updates read the key first."""
        await asyncio.gather(*(self._send(self._increment(node, at)) for at in range(COUNTERS)))

    async def freeze_holder(self, holder):
        self._world.pause(holder)
        await self._time_requests("a frozen holder", self._requests_avoiding(holder))
        self._world.resume(holder)

    async def slow_down_holder(self, holder):
        """The holder answers promptly, but its own connections, which carry its hints, are slow."""
        others = [name for name in self._world.names if name != holder]
        targets = self._rng.sample(others, self._rng.choice((1, len(others))))
        network = self._world.network
        streams = [stream for target in targets for stream in network.streams(holder, target)]
        usual_delays = [stream.delay_s for stream in streams]
        for stream in streams:
            stream.delay_s = lambda: SLOW_CONNECTION_S
        await self._time_requests("a slow holder", self._requests_avoiding(holder))
        for stream, delay_s in zip(streams, usual_delays, strict=True):
            stream.delay_s = delay_s

    async def isolate_target(self, target):
        """A node that reaches no holder can still serve its own keys with `r=1`."""
        world = self._world
        for other in world.names:
            if other != target:
                world.network.cut(target, other, Cut.STALL)
                world.network.cut(other, target, Cut.STALL)
        requests = [
            _Request(target, "GET", f"{BACKLOG_BUCKET}/keys/{key}?r=1{self._trace_sometimes()}")
            for key in self._sample_keys(REQUESTS)
            if target in self._primaries(b"siblings", key)
        ]
        await self._time_requests("an isolated node", requests)
        world.network.heal_all()

    def _requests_avoiding(self, holder):
        healthy = [name for name in self._world.names if name != holder]

        def primary_of(bucket_type, key):
            """A write that is in flight at a faulty coordinator has no time limit."""
            nodes = self._primaries(bucket_type, key)
            return self._rng.choice([node for node in nodes if node != holder])

        requests = []
        for key in self._sample_keys(REQUESTS):
            node = self._rng.choice(healthy)
            primary = primary_of(b"siblings", key)
            path = f"{BACKLOG_BUCKET}/keys/{key}"
            keys = json.dumps({"keys": [{"key": key} for key in self._sample_keys(BULK_KEYS)]})
            choices = [
                _Request(node, "GET", path),
                _Request(node, "GET", f"{path}?trace=true"),
                _Request(node, "GET", f"{path}?r=1"),
                _Request(node, "GET", f"{path}?sloppy_quorum=false"),
                _Request(node, "POST", f"{BACKLOG_BUCKET}/bulk/get", _JSON, keys.encode()),
                _Request(primary, "PUT", f"{path}?returnbody=true", _TEXT, b"y"),
                _Request(primary, "DELETE", path, limit_s=NORMAL_WAIT_S + GRACE_S),
            ]
            requests.append(self._rng.choices(choices, weights=(4, 2, 1, 2, 1, 1, 1))[0])
        for number in range(COUNTERS):
            key = f"k{number}"
            if self._primaries(b"counters", key)[0] != holder:
                requests.append(self._increment(primary_of(b"counters", key), number))
        if self._n <= 2:  # the quorum needs the faulty node wherever it is a primary
            return [request._replace(limit_s=None) for request in requests if _is_sloppy(request)]
        if self._machines and majority(self._n) >= self._machines:
            return list(filter(_is_sloppy, requests))  # it may be the only primary on its machine
        return requests

    def _increment(self, node, number):
        path = f"/types/counters/buckets/backlog/datatypes/k{number}"
        return _Request(node, "POST", path, _JSON, b'{"increment": 1}')

    def _sample_keys(self, count):
        return [f"k{number}" for number in self._rng.sample(range(BACKLOG_KEYS), count)]

    def _trace_sometimes(self):
        return self._rng.choice(("", "", "&trace=true"))

    def _primaries(self, bucket_type, key):
        node = next(self._world.running_nodes())
        return primaries(node, Key(bucket_type, b"backlog", key.encode()), self._n)

    def _send(self, request):
        return self._ports.ask(
            request.node, request.method, request.path, request.headers, request.body
        )

    async def _time_requests(self, fault, requests):
        now_s = self._world.loop.time

        async def time_request(request):
            await asyncio.sleep(self._rng.uniform(0, self._rng.choice((0.1, 1.5))))
            began_s = now_s()
            reply = await self._send(request)
            took_s = now_s() - began_s
            text = f"at {began_s:.3f} s, with {fault}: {request.method} at {request.node}"
            if reply.failure:
                self._report("failed request", request, f"{text}: {reply.failure}")
            elif request.limit_s is not None and took_s > request.limit_s:
                self._report("hints delay a request", request, f"{text} took {took_s:.3f} s")

        await asyncio.gather(*map(time_request, requests))

    def _report(self, rule, request, text):
        self.violations.append(Violation(rule=rule, key=request.path, text=text))


def _is_sloppy(request):
    return "sloppy_quorum=false" not in request.path
