"""Clients that read, overwrite and delete their own keys, and record what they see."""

import math
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from hashlib import shake_128
from http.client import HTTPException
from itertools import product
from random import Random
from typing import NamedTuple

from tests.deployment.hosts import entered, until
from tests.deployment.soak.checker import Read, Write, ends_with_stale_read
from tests.deployment.soak.protocols import PATIENT_S, HttpRegister, HttpSiblings, RedisRegister


class Profile(NamedTuple):
    name: str
    sizes_bytes: tuple[int, ...]
    key_count: int
    pause_s: float
    short_timeout_s_max: float


SMALL = Profile("small", (50, 1000, 20_000), 1000, 0.04, 0.01)
LARGE = Profile("large", (300_000, 300_000, 1_500_000, 8_000_000), 8, 1.5, 0.05)
WORKLOADS = (
    (HttpRegister, SMALL),
    (HttpSiblings, SMALL),
    (RedisRegister, SMALL),
    (HttpRegister, LARGE),
    (RedisRegister, LARGE),
)
IMPATIENT_SHARES = (0, 0.2)
"""Each workload has a client that always waits, and one that often has a very short timeout."""


def value_of(name):
    """A name ends with the size of its value, whose content is derived from the name."""
    size_bytes = int(name.rpartition("-")[2])
    return f"{name} {shake_128(name.encode()).hexdigest(size_bytes // 2)}".encode()


def name_of(value):
    name = value[:100].partition(b" ")[0].decode()
    return name if value == value_of(name) else f"damaged {name}"


class Client:
    def __init__(self, load, connection, profile, impatient_share):
        self.name = f"{type(connection).__name__}-{profile.name}-{impatient_share}"
        self.impatient_share = impatient_share
        self.counts = Counter()
        self._histories = defaultdict(list)
        self._load = load
        self._connection = connection
        self._profile = profile
        self._random = Random(self.name)

    def run(self, stop):
        with entered(self._load.namespace), closing(self._connection):
            while not stop.wait(self._random.uniform(0, 2 * self._profile.pause_s)):
                # Some keys are used again within a fault, and others only after several.
                number = int(self._profile.key_count * self._random.random() ** 3)
                key = f"{self.name}-{number}"
                read = self._read(key)
                # A write would hide a loss, so half of the keys wait until a stale read is judged.
                if read and (read.is_fresh or number % 2 or not self._has_read_stale(key)):
                    self._write(key, read.names)

    def find_violations(self):
        """Read every key once more, and judge its history."""
        violations = []
        with entered(self._load.namespace), closing(self._connection):
            for key, history in self._histories.items():
                assert until(lambda key=key: self._read(key, is_patient=True)).is_fresh
                violations += [(key, found, history) for found in self._connection.check(history)]
        return violations

    def _read(self, key, *, is_patient=False):
        began_s = time.monotonic()
        with self._attempt("reads", is_patient=is_patient):
            names = frozenset(map(name_of, self._connection.read(key)))
            read = Read(names, began_s >= self._load.healthy_since_s, began_s)
            self._histories[key].append(read)
            if read.is_fresh:
                self.counts["fresh reads"] += 1
            return read
        return None

    def _has_read_stale(self, key):
        return ends_with_stale_read(self._histories[key], self._connection.check)

    def _write(self, key, seen):
        name = None
        if not seen or self._random.random() < 0.7:
            name = f"{key}-{self.counts['reads']}-{self._random.choice(self._profile.sizes_bytes)}"
        began_s = time.monotonic()
        is_acknowledged = False
        with self._attempt("puts" if name else "deletes"):
            if name:
                self._connection.put(key, value_of(name))
            else:
                self._connection.delete(key)
            is_acknowledged = True
        self._histories[key].append(Write(name, is_acknowledged, began_s, time.monotonic(), seen))

    @contextmanager
    def _attempt(self, kind, *, is_patient=False):
        """Count the outcome of one request. After a failure, disconnect instead of raising."""
        self._connection.timeout_s = PATIENT_S
        if not is_patient and self._random.random() < self.impatient_share:
            self._connection.timeout_s = self._random.uniform(
                1e-4, self._profile.short_timeout_s_max
            )
        try:
            yield
        except (OSError, HTTPException) as error:
            self.counts["timeouts" if isinstance(error, TimeoutError) else "errors"] += 1
            self._connection.close()
        else:
            self.counts[kind] += 1


class Load:
    """All clients. Their reads must be fresh from `healthy_since_s`."""

    def __init__(self, front):
        front.do("""dynamo bucket update baskets '{"allow_mult": true}'""")
        authority = front.do("cat shop/ca.pem")
        login = front.do("cat shop/logins/app.login").strip()
        self.namespace = front.namespace
        self.healthy_since_s = math.inf
        self.clients = [
            Client(self, protocol(authority, login), profile, share)
            for (protocol, profile), share in product(WORKLOADS, IMPATIENT_SHARES)
        ]

    @contextmanager
    def running(self):
        stop = threading.Event()
        with ThreadPoolExecutor(len(self.clients)) as threads:
            runs = [threads.submit(client.run, stop) for client in self.clients]
            try:
                yield
            finally:
                stop.set()
            for run in runs:
                run.result()

    def find_violations(self):
        with ThreadPoolExecutor(len(self.clients)) as threads:
            by_client = threads.map(Client.find_violations, self.clients)
            return [violation for violations in by_client for violation in violations]
