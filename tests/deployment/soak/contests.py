"""Clients that compete for a few shared keys, with transactions or with the client's `update`.

All of them act on the same ticks of the clock, so that they collide often despite a low rate.
"""

import itertools
import math
import time
from collections import Counter, defaultdict
from contextlib import closing, contextmanager, suppress
from functools import partial
from http.client import HTTPException
from random import Random

from dynamo import JSON, Conflict, DynamoError, SyncClient, Value
from tests.deployment.guide import FRONTS
from tests.deployment.hosts import entered, until
from tests.deployment.soak.checker import (
    Attributes,
    Outcome,
    Transfer,
    check_attributes,
    check_changes,
    check_transfers,
)
from tests.deployment.soak.protocols import PATIENT_S, Unavailable

TICK_S = 0.5
IMPATIENT_SHARES = (0, 0, 0.2)
"""For each client, the share of its changes that have a very short timeout."""
SHORT_TIMEOUT_S_MAX = 0.03

ACCOUNTS = [f"account-{number}" for number in range(8)]
RECEIPTS_PER_READ = 100

LISTS = ("list-0", "list-1", "list-2")
EMPTY_LIST = Value(body=b"[]", meta=(("owner", "ann"),), indexes=(("n_int", "7"),))
LIST_TTL_S = 24 * 3600


class Contest:
    """One workload. Each change has a unique number.

    Attributes:
        counts: for each client, the outcomes of its requests.
        successes: the counts that must be large, or else the checks would prove little.
    """

    def __init__(self, name, namespace):
        self.name = name
        self.counts = [Counter() for _ in IMPATIENT_SHARES]
        self._namespace = namespace
        self._numbers = itertools.count()

    @property
    def runs(self):
        return [partial(self._run, client) for client in range(len(IMPATIENT_SHARES))]

    def _run(self, client, stop):
        random = Random(f"{self.name}-{client}")
        with entered(self._namespace), closing(self._connect()) as connection:
            while not stop.wait(TICK_S - time.monotonic() % TICK_S):
                timeout_s = PATIENT_S
                if random.random() < IMPATIENT_SHARES[client]:
                    timeout_s = random.uniform(1e-4, SHORT_TIMEOUT_S_MAX)
                self._act(connection, random, timeout_s, self.counts[client])


class Transfers(Contest):
    """A transaction moves an amount between two accounts, and creates a key as its receipt."""

    successes = ("acknowledged", "atomic reads")

    def __init__(self, protocol, namespace, authority, login):
        super().__init__(protocol.__name__, namespace)
        self._connect = partial(protocol, authority, login)
        self._transfers = {}
        self._snapshots = []

    def find_violations(self):
        receipts = []
        numbers = list(self._transfers)
        with entered(self._namespace), closing(self._connect()) as connection:
            balances = until(partial(_try, connection, connection.read_atomically, ACCOUNTS))
            for start in range(0, len(numbers), RECEIPTS_PER_READ):
                keys = [f"receipt-{number}" for number in numbers[start:][:RECEIPTS_PER_READ]]
                found = until(partial(_try, connection, connection.read_numbers, keys))
                receipts += [number for number in found.values() if number is not None]
        violations = check_transfers(self._transfers, [*self._snapshots, balances], receipts)
        return [(self.name, violation, []) for violation in violations]

    def _act(self, connection, random, timeout_s, counts):
        source, target = random.sample(ACCOUNTS, 2)
        if balances := _try(connection, connection.begin, [source, target]):
            number = next(self._numbers)
            amount = random.randrange(1, 10**9)
            writes = {
                source: (balances[source] or 0) - amount,
                target: (balances[target] or 0) + amount,
                f"receipt-{number}": number,
            }
            outcome = self._commit(connection, writes, timeout_s, counts)
            self._transfers[number] = Transfer(source, target, amount, outcome)
            counts[outcome.value] += 1
        else:
            counts["errors"] += 1
        if snapshot := _try(connection, connection.read_atomically, ACCOUNTS):
            self._snapshots.append(snapshot)
            counts["atomic reads"] += 1

    def _commit(self, connection, writes, timeout_s, counts):
        try:
            if connection.commit(writes, timeout_s):
                return Outcome.ACKNOWLEDGED
            counts["lost races"] += 1
            return Outcome.REFUSED
        except (OSError, HTTPException) as error:
            connection.close()
            is_definite = isinstance(error, Unavailable) and error.is_definite
            return Outcome.REFUSED if is_definite else Outcome.UNKNOWN


def _try(connection, read, keys):
    """The result of a patient read, or None if it fails."""
    connection.timeout_s = PATIENT_S
    with suppress(OSError, HTTPException):
        return read(keys)
    connection.close()
    return None


class Updates(Contest):
    """An update without a resolver appends its number to a list in a default bucket."""

    successes = ("acknowledged",)

    def __init__(self, front):
        super().__init__("Updates", front.namespace)
        shop = front.root / "root/shop"
        # The client's background thread inherits the network namespace of its first caller.
        self._connect = partial(
            SyncClient,
            f"https://{FRONTS['front']}:8098",
            ca_file=shop / "ca.pem",
            login_file=shop / "logins/app.login",
        )
        self._outcomes = defaultdict(dict)
        self._conflicts = {}
        self._created = {}
        with self._bucket() as bucket:
            for key in LISTS:
                began_s = time.monotonic()
                bucket.put(key, EMPTY_LIST, if_none_match=True, ttl_s=LIST_TTL_S)
                self._created[key] = _attributes_of(EMPTY_LIST, LIST_TTL_S, began_s)

    def find_violations(self):
        violations = [(key, "has had siblings", found) for key, found in self._conflicts.items()]
        with self._bucket() as bucket:
            indexed = list(bucket.query(*EMPTY_LIST.indexes[0]))
            violations += [(key, "not in the index", []) for key in LISTS if key not in indexed]
            for key in LISTS:
                violations += [(key, found, []) for found in self._check(bucket, key)]
        return violations

    def _check(self, bucket, key):
        """Updates pass on what they have read, so a final read shows every earlier loss."""
        began_s = time.monotonic()
        found = bucket.get(key)
        if len(found.siblings) != 1 or not found:
            yield f"does not have one value: {found.siblings}"
            return
        kept = _attributes_of(found.siblings[0], found.ttl_s, began_s)
        yield from check_attributes(self._created[key], kept)
        yield from check_changes(self._outcomes[key], found.value)

    @contextmanager
    def _bucket(self):
        with entered(self._namespace), self._connect() as client:
            yield client.bucket("lists", codec=JSON)

    def _act(self, client, random, timeout_s, counts):
        key = random.choice(LISTS)
        number = next(self._numbers)
        calls = itertools.count()

        def append(numbers):
            if next(calls):
                counts["lost races"] += 1
            return [*(numbers or []), number]

        try:
            client.bucket("lists", codec=JSON).update(key, append, timeout_s=timeout_s)
            outcome = Outcome.ACKNOWLEDGED
        except DynamoError as error:
            outcome = Outcome.REFUSED if error.definite else Outcome.UNKNOWN
            # Conditional writes leave no siblings, even if their outcome is unknown.
            if isinstance(error, Conflict):
                self._conflicts.setdefault(key, error.siblings)
        self._outcomes[key][number] = outcome
        counts[outcome.value] += 1


def _attributes_of(value, ttl_s, began_s):
    """The attributes in a request that has just ended."""
    left_s = math.inf if ttl_s is None else ttl_s
    return Attributes(value.meta, value.indexes, began_s + left_s, time.monotonic() + left_s)
