"""Judges the history of a key that one client has used, one operation at a time, and its watches.

Every written value has a unique name. Reads may be stale during a fault, so only *fresh* reads,
which ran on a healthy network, must reflect all acknowledged writes.

Keys that several clients share are judged by their final state, which lists the applied changes.
"""

import math
from collections import Counter
from enum import Enum
from typing import NamedTuple

LATE_S_MAX = 10
"""How long after its client gave up a write may still take effect. Nodes time out after 4 s."""

CLOCK_ERROR_S_MAX = 0.25
"""How far the cluster's time may be from the test's. All machines share the host's clock."""

TOO_LARGE = frozenset({"(too large)"})
"""What a watch shows for a state that does not fit into an event."""

TOO_LARGE_BYTES_MIN = 60_000
"""An event has at most 64 KiB, which includes the metadata of its values."""


class Write(NamedTuple):
    """A put, or a delete if `name` is None. `seen` has the values of the read that it replaces.

    `remaining` has the values in the response to a delete on `/versions`.
    """

    name: str | None
    is_acknowledged: bool
    began_s: float = 0
    ended_s: float = 0
    seen: frozenset[str] = frozenset()
    ttl_s: float | None = None
    remaining: frozenset[str] = frozenset()
    is_fresh: bool = True


class Read(NamedTuple):
    names: frozenset[str]
    is_fresh: bool = True
    began_s: float = 0
    ended_s: float = 0


class Outcome(Enum):
    ACKNOWLEDGED = "acknowledged"
    REFUSED = "refused"
    UNKNOWN = "unknown"


class Transfer(NamedTuple):
    source: str
    target: str
    amount: int
    outcome: Outcome


class Attributes(NamedTuple):
    """What an update must keep. The expiry is known only to within the duration of a request."""

    meta: tuple[tuple[str, str], ...]
    indexes: tuple[tuple[str, str], ...]
    earliest_end_s: float
    latest_end_s: float


class Lifetimes:
    """When the values of one key expire. A TTL begins at some point during its write."""

    def __init__(self):
        self._earliest_end_s = {}
        self._latest_end_s = {}

    def record(self, write):
        if write.ttl_s is None:
            return
        stored_by_s = write.ended_s if write.is_acknowledged else write.ended_s + LATE_S_MAX
        self._earliest_end_s[write.name] = write.began_s + write.ttl_s - CLOCK_ERROR_S_MAX
        self._latest_end_s[write.name] = stored_by_s + write.ttl_s + CLOCK_ERROR_S_MAX

    def may_have_expired(self, name, read):
        return self._earliest_end_s.get(name, math.inf) <= read.ended_s

    def check_read(self, read):
        """Even a stale read must not return an expired value."""
        for name in read.names:
            if self._latest_end_s.get(name, math.inf) < read.began_s:
                yield f"outlived its expiry: {name}"

    def describe_loss(self, name):
        return f"expired early: {name}" if name in self._earliest_end_s else f"lost: {name}"


def size_of(name):
    """A name ends with the size of its value in bytes."""
    return int(name.rpartition("-")[2])


def check_watch(shown, found):
    """Yield the differences between a watch and a read. Both map keys to the names of values.

    `shown` is None if the watch has not received its initial states.
    """
    if shown is None:
        yield "the watch is not synced"
        return
    for key in sorted(shown.keys() | found.keys()):
        watched = shown.get(key, frozenset())
        read = found.get(key, frozenset())
        if watched == TOO_LARGE and sum(map(size_of, read)) > TOO_LARGE_BYTES_MIN:
            continue
        if watched != read:
            yield f"the watch shows {sorted(watched)} for {key}, but a read returns {sorted(read)}"


def ends_with_stale_read(history, check):
    """Whether the last read would be a violation if it had run on a healthy network."""
    *earlier, read = history
    return any(check([*earlier, read._replace(is_fresh=True)]))


def check_siblings(history):
    """Yield the violations of a key whose writes replace exactly the values that they have seen."""
    written = set()
    required = {}  # for each acknowledged value: itself, and the puts that may have replaced it
    replaced = set()
    lifetimes = Lifetimes()
    for event in history:
        if isinstance(event, Write):
            lifetimes.record(event)
            yield from (f"not deleted: {name}" for name in event.seen & event.remaining)
            added = {event.name} - {None}
            written |= added
            for name in [name for name in required if required[name] & event.seen]:
                if event.is_acknowledged or event.name is None:
                    del required[name]
                else:
                    required[name] |= added
            if event.is_acknowledged:
                required |= {name: {name} for name in added}
                replaced |= event.seen
            continue
        yield from (f"never written: {name}" for name in event.names - written)
        yield from lifetimes.check_read(event)
        if event.is_fresh:
            for name, candidates in required.items():
                is_excused = any(lifetimes.may_have_expired(value, event) for value in candidates)
                if not candidates & event.names and not is_excused:
                    yield lifetimes.describe_loss(name)
            yield from (f"resurrected: {name}" for name in event.names & replaced)


def check_register(history):
    """Yield the violations of a key whose last write wins."""
    written = {None}
    latest = None
    recent = []  # the uncertain writes since the last acknowledged put
    overtaken = []  # the earlier ones, which can only win by being late
    lifetimes = Lifetimes()
    for event in history:
        if isinstance(event, Write):
            lifetimes.record(event)
            written.add(event.name)
            if not event.is_acknowledged:
                recent.append(event)
                continue
            latest = event.name
            recent = [old for old in recent if old.name not in event.seen]
            overtaken = [old for old in overtaken if old.name not in event.seen]
            # A delete that finds no value stores nothing, so it may not replace an unseen write.
            if event.name is not None:
                overtaken = [old for old in overtaken + recent if _may_still_run(old, event)]
                recent = []
            continue
        (name,) = event.names or {None}
        yield from lifetimes.check_read(event)
        if name not in written:
            yield f"never written: {name}"
        elif event.is_fresh:
            candidates = {latest, *(old.name for old in overtaken + recent)}
            winners = candidates & {name}
            if name is None:
                winners |= {
                    value for value in candidates if lifetimes.may_have_expired(value, event)
                }
            if not winners and latest is None:
                yield f"resurrected: {name}"
            elif not winners:
                yield lifetimes.describe_loss(latest) if name is None else f"lost: {latest}"
            overtaken = [
                old for old in overtaken if old.name in winners or _may_still_run(old, event)
            ]


def check_overwrites(history):
    """Yield the violations of a key with the default policy, whose writes send no context.

    A write during a fault may become a sibling, but a fresh one replaces every acknowledged value.
    """
    written = set()
    acknowledged = set()
    replaced = set()
    latest = None
    candidates = {None}  # the latest acknowledged write, and those that may have replaced it
    abandoned = []
    for event in history:
        if isinstance(event, Write):
            written.add(event.name)
            if event.is_acknowledged:
                latest = event.name
                candidates = {old.name for old in abandoned if _may_still_run(old, event)}
                if event.is_fresh:
                    replaced |= acknowledged
                acknowledged.add(event.name)
            else:
                abandoned.append(event)
            candidates.add(event.name)
            continue
        yield from (f"never written: {name}" for name in event.names - written)
        if event.is_fresh:
            if not candidates & {None, *event.names}:
                yield f"lost: {latest}"
            yield from (f"resurrected: {name}" for name in event.names & replaced)


def check_changes(outcomes, applied):
    """Yield the violations of a list of applied changes, given the outcome of each attempt."""
    times = Counter(applied)
    yield from (f"never written: {name}" for name in times if name not in outcomes)
    for name, outcome in outcomes.items():
        if times[name] > 1:
            yield f"applied {times[name]} times: {name}"
        if outcome is Outcome.ACKNOWLEDGED and not times[name]:
            yield f"lost: {name}"
        if outcome is Outcome.REFUSED and times[name]:
            yield f"refused, but applied: {name}"


def check_transfers(transfers, snapshots, receipts):
    """Yield the violations of accounts that begin as missing keys, which count as 0.

    `snapshots` has the balances of every atomic read, and the last is final. It must result from
    applying each transfer that has a receipt exactly once.
    """
    for balances in snapshots:
        if total := sum(balance or 0 for balance in balances.values()):
            yield f"the total is {total} instead of 0: {balances}"
    yield from check_changes({name: sent.outcome for name, sent in transfers.items()}, receipts)
    expected = Counter()
    for name in transfers.keys() & receipts:
        source, target, amount, _ = transfers[name]
        expected[source] -= amount
        expected[target] += amount
    for account, balance in snapshots[-1].items():
        if (balance or 0) != expected[account]:
            yield f"{account} has {balance}, but its receipts add up to {expected[account]}"


def check_attributes(created, found):
    """Yield the attributes that updates have failed to keep."""
    if found.meta != created.meta:
        yield f"the metadata changed to {found.meta}"
    if found.indexes != created.indexes:
        yield f"the index entries changed to {found.indexes}"
    if found.latest_end_s < created.earliest_end_s - CLOCK_ERROR_S_MAX:
        yield "the expiry moved to an earlier time"
    if found.earliest_end_s > created.latest_end_s + CLOCK_ERROR_S_MAX:
        yield "the expiry was removed, or moved to a later time"


def _may_still_run(abandoned, event):
    return abandoned.ended_s + LATE_S_MAX > event.began_s
