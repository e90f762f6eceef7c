"""A light load generator on raw sockets for any store, which checks every reply.

A store is an object with three methods:

* `connect(node)` gives a socket that is ready for requests.
* `encode(request)` gives the bytes to send.
* `is_answered(request, received)` is false while the reply is incomplete. It raises `Refused` for
  an error that the store reports, and `WrongReply` for anything else but the right answer.
"""

import hashlib
import select
import struct
import time
from array import array
from bisect import bisect
from collections import deque
from functools import cache, lru_cache
from itertools import accumulate
from math import inf, nan
from random import Random
from typing import NamedTuple

from dynamo.bench.schedule import PlannedRequest
from tests.benchmarks.figures import percentile

VALUE_BYTES = 1024
REPLY_S_MAX = 30.0
LOAD_TRIES_MAX = 20

_ITEM = b'{"sku": %10d, "count": %3d, "gift": false}'
_CART = b"[%b]" % b", ".join([_ITEM] * 20)
_NUMBERS = struct.Struct("<" + "IB" * 20)
_ZIPFIAN_EXPONENT = 0.99
_PRIME = 2_654_435_761  # larger than any number of keys, so multiplying by it permutes them


class Refused(Exception):
    """The store answered with an error."""


class WrongReply(Exception):
    """The store answered with something that it was never given."""


@lru_cache(2**13)
def value_of(key):
    """A shopping cart in JSON, with 100 random bytes that depend on the key."""
    numbers = _NUMBERS.unpack(hashlib.shake_128(b"%d" % key).digest(_NUMBERS.size))
    return (_CART % numbers).ljust(VALUE_BYTES)


@cache
def _cumulative_weights(keys):
    return array("d", accumulate(rank**-_ZIPFIAN_EXPONENT for rank in range(1, keys + 1)))


def zipfian_mix(keys, seed):
    """Endless requests as in YCSB's workload A: half are reads, and popular keys are scattered."""
    weights, random = _cumulative_weights(keys), Random(seed).random

    def draw():
        rank = bisect(weights, random() * weights[-1])
        return PlannedRequest(random() < 0.5, rank * _PRIME % keys)

    return iter(draw, None)


class Outcome(NamedTuple):
    """The sorted latencies of the answered requests, and the failed requests with their errors."""

    latencies_s: list[float]
    failures: list[tuple[PlannedRequest, Exception]]
    duration_s: float

    def percentile_ms(self, percent):
        if not self.latencies_s:
            return nan
        return 1e3 * percentile(self.latencies_s, percent)


class _Pending(NamedTuple):
    request: PlannedRequest
    due_s: float
    deadline_s: float
    received: bytearray


class Clients:
    """Connections that are spread over some nodes, each with one request at a time."""

    def __init__(self, store, count, nodes):
        self._store = store
        self._nodes = {}
        self._idle = deque(self._connect(nodes[i % len(nodes)]) for i in range(count))
        self._busy = {}  # by socket, oldest first

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for link in self._nodes:
            link.close()

    def run(self, requests, *, duration_s=inf, rate=None, events=(), on_answer=None):
        """Send requests until they or the time end, and wait for the replies.

        Without a `rate`, a request is due whenever a connection is free. With it, requests are due
        at fixed times and their latency counts from then, however late they are sent.
        `events` are pairs of seconds from the start and a function to call then, in order.
        `on_answer` is called with each answered request, the time it was due, and its latency.
        """
        latencies_s, failures, events = [], [], deque(events)
        requests = iter(requests)
        request, sent, began_s = next(requests, None), 0, time.monotonic()
        while request or self._busy:
            now_s = time.monotonic()
            while events and began_s + events[0][0] <= now_s:
                events.popleft()[1]()
            wake_s = min(now_s + 1, began_s + events[0][0] if events else inf)
            while request and self._idle:
                now_s = time.monotonic()
                due_s = began_s + sent / rate if rate else now_s
                if (sent / rate if rate else now_s - began_s) >= duration_s:
                    request, wake_s = None, now_s
                elif due_s > now_s:
                    wake_s = min(wake_s, due_s)
                    break
                else:
                    self._send(request, due_s, failures)
                    request, sent = next(requests, None), sent + 1
            # Unlike epoll, select takes timeouts below a millisecond.
            readable, _, _ = select.select(self._busy, (), (), max(0, wake_s - time.monotonic()))
            for link in readable:
                self._receive(link, latencies_s, failures, on_answer)
            oldest = next(iter(self._busy), None)
            if oldest and self._busy[oldest].deadline_s < now_s:
                self._fail(oldest, TimeoutError("no reply"), failures)
        return Outcome(sorted(latencies_s), failures, time.monotonic() - began_s)

    def _connect(self, node):
        link = self._store.connect(node)
        link.settimeout(None)  # with a timeout, Python polls before each call
        self._nodes[link] = node
        return link

    def _send(self, request, due_s, failures):
        link = self._idle.popleft()
        self._busy[link] = _Pending(request, due_s, time.monotonic() + REPLY_S_MAX, bytearray())
        try:
            link.sendall(self._store.encode(request))
        except OSError as error:
            self._fail(link, error, failures)

    def _receive(self, link, latencies_s, failures, on_answer):
        request, due_s, _, received = self._busy[link]
        try:
            received += receive(link)
            if self._store.is_answered(request, received):
                latencies_s.append(time.monotonic() - due_s)
                if on_answer:
                    on_answer(request, due_s, latencies_s[-1])
                del self._busy[link]
                self._idle.append(link)
        except (OSError, Refused) as error:
            self._fail(link, error, failures)

    def _fail(self, link, error, failures):
        failures.append((self._busy.pop(link).request, error.with_traceback(None)))
        if not isinstance(error, Refused):
            link.close()
            link = self._connect(self._nodes.pop(link))
        self._idle.append(link)


def receive(link):
    if data := link.recv(2**14):
        return data
    raise ConnectionError("the store closed the connection")
