"""Clients that read, overwrite, delete and watch their own keys, and record what they see."""

import math
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from http.client import HTTPException
from itertools import product
from operator import methodcaller
from random import Random
from typing import NamedTuple

from tests.deployment.hosts import entered, until
from tests.deployment.soak.checker import Read, Write, check_watch, ends_with_stale_read
from tests.deployment.soak.contests import Transfers, Updates
from tests.deployment.soak.protocols import (
    PATIENT_S,
    HttpConnection,
    HttpDefault,
    HttpEventStream,
    HttpOverwrites,
    HttpRegister,
    HttpSiblings,
    HttpTransactions,
    RedisRegister,
    RedisTransactions,
)
from tests.deployment.soak.values import names_of, value_of
from tests.deployment.soak.watches import Watch


class Profile(NamedTuple):
    name: str
    sizes_bytes: tuple[int, ...]
    key_count: int
    pause_s: float
    short_timeout_s_max: float
    ttls_s: tuple[int | None, ...] = (None,)


SMALL = Profile("small", (50, 1000, 20_000), 1000, 0.04, 0.01)
LARGE = Profile("large", (300_000, 300_000, 1_500_000, 8_000_000), 8, 1.5, 0.05)
EXPIRING = Profile("expiring", (50, 1000), 120, 0.2, 0.01, (None, 1, 3, 10, 40))
WORKLOADS = (
    (HttpRegister, SMALL),
    (HttpSiblings, SMALL),
    (RedisRegister, SMALL),
    (HttpRegister, LARGE),
    (RedisRegister, LARGE),
    (HttpRegister, EXPIRING),
    (HttpSiblings, EXPIRING),
    (RedisRegister, EXPIRING),
)
DEFAULT_POLICY_WORKLOADS = (
    (HttpDefault, SMALL),
    (HttpDefault, EXPIRING),
    (HttpOverwrites, SMALL),
)
"""These begin after the upgrade, because the previous release has another default policy."""

IMPATIENT_SHARES = (0, 0.2)
"""Each workload has a client that always waits, and one that often has a very short timeout."""

NAMED_KEY_COUNT = 20
WATCH_LAG_S_MAX = 45
"""How long a watch may differ from reads. It takes 30 s to give up a silent connection."""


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
        self._lock = threading.Lock()
        self._latest_writes = {}
        self._watch_violations = []
        self.watches = []
        if isinstance(connection, HttpConnection):
            keys = [f"{self.name}-{number}" for number in range(NAMED_KEY_COUNT)]
            self.watches = [
                Watch(load.create_stream(), connection.bucket, keys=keys),
                Watch(load.create_stream(), connection.bucket, prefix=f"{self.name}-1"),
            ]

    @property
    def expected_outcomes(self):
        """The counts that must be positive, or else a part of the workload has not been tested."""
        outcomes = ["puts", "deletes", "fresh reads"]
        if any(self._profile.ttls_s):
            outcomes += ["reads before expiry", "reads after expiry"]
        if isinstance(self._connection, HttpSiblings):
            outcomes.append("deletes on /versions")
        return outcomes

    def run(self, stop):
        with entered(self._load.namespace), closing(self._connection):
            while not stop.wait(self._random.uniform(0, 2 * self._profile.pause_s)):
                # Some keys are used again within a fault, and others only after several.
                with self._lock:
                    self._use_key(int(self._profile.key_count * self._random.random() ** 3))

    def compare_watches(self):
        """Pause this client's writes until each of its watches equals a read of its keys."""
        with self._lock, entered(self._load.namespace), closing(self._connection):
            for watch in self.watches:
                differences = self._wait_for_watch(watch)
                self._watch_violations += [(watch.name, found, []) for found in differences]
                watch.counts["comparisons"] += 1

    def find_violations(self):
        """Read every key once more, and judge its history."""
        violations = list(self._watch_violations)
        with entered(self._load.namespace), closing(self._connection):
            for key, history in self._histories.items():
                self._read_for_check(key)
                violations += [(key, found, history) for found in self._connection.check(history)]
        return violations

    def _wait_for_watch(self, watch):
        """Return the differences that outlast the permitted lag."""
        found = {key: self._read_for_check(key) for key in filter(watch.covers, self._histories)}
        until_s = time.monotonic() + WATCH_LAG_S_MAX
        while True:
            shown = watch.copy_states()
            differences = list(check_watch(shown, found))
            if not differences or time.monotonic() > until_s:
                return differences
            time.sleep(0.2)
            # A value can expire after the read, and a repair can complete an abandoned write.
            for key, names in found.items():
                if shown is not None and shown.get(key, frozenset()) != names:
                    found[key] = self._read_for_check(key)

    def _use_key(self, number):
        key = f"{self.name}-{number}"
        read = self._read(key, "reads")
        if read is None:
            return
        if read.is_fresh:
            self._count_fresh_read(key, read)
        # A write would hide a loss, so half of the keys wait until a stale read is judged.
        if read.is_fresh or number % 2 or not self._has_read_stale(key):
            self._write(key, read.names)

    def _count_fresh_read(self, key, read):
        self.counts["fresh reads"] += 1
        write = self._latest_writes.get(key)
        if write and write.is_acknowledged and write.ttl_s:
            outcome = "reads before expiry" if write.name in read.names else "reads after expiry"
            self.counts[outcome] += 1

    def _read_for_check(self, key):
        read = until(lambda: self._read(key, "reads for checks", is_patient=True))
        assert read.is_fresh
        return read.names

    def _read(self, key, kind, *, is_patient=False):
        began_s = time.monotonic()
        with self._attempt(kind, is_patient=is_patient):
            names = names_of(self._connection.read(key))
            read = Read(names, began_s >= self._load.healthy_since_s, began_s, time.monotonic())
            self._histories[key].append(read)
            return read
        return None

    def _has_read_stale(self, key):
        return ends_with_stale_read(self._histories[key], self._connection.check)

    def _write(self, key, seen):
        name = None
        ttl_s = None
        kind = self._choose_write(seen)
        if kind == "puts":
            name = f"{key}-{self.counts['reads']}-{self._random.choice(self._profile.sizes_bytes)}"
            ttl_s = self._random.choice(self._profile.ttls_s)
        began_s = time.monotonic()
        is_acknowledged = False
        remaining = frozenset()
        with self._attempt(kind):
            if kind == "puts":
                self._connection.put(key, value_of(name), ttl_s)
            elif kind == "deletes":
                self._connection.delete(key)
            else:
                remaining = names_of(self._connection.delete_versions(key))
            is_acknowledged = True
        ended_s = time.monotonic()
        is_fresh = began_s >= self._load.healthy_since_s
        write = Write(name, is_acknowledged, began_s, ended_s, seen, ttl_s, remaining, is_fresh)
        self._histories[key].append(write)
        self._latest_writes[key] = write

    def _choose_write(self, seen):
        if not seen or self._random.random() < 0.7:
            return "puts"
        if isinstance(self._connection, HttpSiblings):
            return self._random.choice(("deletes", "deletes on /versions"))
        return "deletes"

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
        front.do("""dynamo bucket update files '{"allow_mult": false}'""")
        front.do("""dynamo bucket update baskets '{"allow_mult": true}'""")
        self._authority = front.do("cat shop/ca.pem")
        self._login = front.do("cat shop/logins/app.login").strip()
        self.namespace = front.namespace
        self.healthy_since_s = math.inf
        self.create_stream = partial(HttpEventStream, self._authority, self._login)
        self.clients = []
        self.contests = []
        self.add_clients(WORKLOADS)

    @property
    def watches(self):
        return [watch for client in self.clients for watch in client.watches]

    def add_clients(self, workloads):
        """They take part from the next call of `running` or `watching`."""
        self.clients += [
            Client(self, protocol(self._authority, self._login), profile, share)
            for (protocol, profile), share in product(workloads, IMPATIENT_SHARES)
        ]

    def add_contests(self, front):
        """They take part from the next call of `running`."""
        front.do("""dynamo bucket-type create bank '{"consistent": true}'""")
        front.do("dynamo bucket-type activate bank")
        for protocol in (HttpTransactions, RedisTransactions):
            self.contests.append(Transfers(protocol, self.namespace, self._authority, self._login))
        self.contests.append(Updates(front))

    @contextmanager
    def running(self):
        stop = threading.Event()
        loops = [client.run for client in self.clients]
        loops += [run for contest in self.contests for run in contest.runs]
        with ThreadPoolExecutor(len(loops)) as threads:
            runs = [threads.submit(loop, stop) for loop in loops]
            try:
                yield
            finally:
                stop.set()
            for run in runs:
                run.result()

    @contextmanager
    def watching(self):
        """Keep all watches open, and compare each with a final read."""
        stop = threading.Event()
        with ThreadPoolExecutor(len(self.watches)) as threads:
            runs = [threads.submit(watch.run, self.namespace, stop) for watch in self.watches]
            try:
                yield
                self.compare_watches()
            finally:
                stop.set()
                for watch in self.watches:
                    watch.interrupt()
            for run in runs:
                run.result()

    def compare_watches(self):
        with ThreadPoolExecutor(len(self.clients)) as threads:
            list(threads.map(Client.compare_watches, self.clients))

    def find_violations(self):
        with ThreadPoolExecutor(len(self.clients)) as threads:
            found = threads.map(methodcaller("find_violations"), self.clients + self.contests)
            return [violation for violations in found for violation in violations]
