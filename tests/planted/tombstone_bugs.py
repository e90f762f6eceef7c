"""Bugs that collect a deleted key too early, one for each step of `node/tombstones/collector.py`.

Each takes away what its step relies on. They are planted as those of `bugs.py` are.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.stores.removal_tracker import RemovalTracker
from dynamo.node.tombstones import answers as tombstone_answers
from dynamo.node.tombstones import rounds as tombstone_rounds
from dynamo.node.tombstones.answers import TombstoneRequestHandler
from dynamo.node.tombstones.rounds import ClockPoll, ClockPoller
from dynamo.rpc.transit import SendTimeEstimator
from tests.planted.replacing import Wrong, replaced


@contextmanager
def records_no_removed_value() -> Iterator[None]:
    """Step 1: a node answers by what it holds now, not by what it held."""
    with replaced(RemovalTracker, "record_removal", lambda _: lambda watch, storage_key: None):
        yield


@contextmanager
def waits_once() -> Iterator[None]:
    """Step 2: what a process may still send is not waited for, only what is on its way."""

    def wrong(right: Wrong) -> Wrong:
        def wait_before(rounds: ClockPoller, end: int) -> Any:
            return right(rounds, end) if end == len(rounds._past) - 1 else end

        return wait_before

    with replaced(ClockPoller, "_wait_before", wrong):
        yield


@contextmanager
def takes_messages_however_old() -> Iterator[None]:
    """Step 3: every message counts as sent when it came."""
    with replaced(SendTimeEstimator, "sent_s", lambda _: lambda transit, came_s, stamp_ms: came_s):
        yield


@contextmanager
def believes_the_first_clock() -> Iterator[None]:
    """Step 4: a wait begins with the round that it follows."""
    with replaced(tombstone_rounds, "TURNS", lambda _: 0):
        yield


@contextmanager
def waits_by_one_clock() -> Iterator[None]:
    """Step 5: a wait is over when the clock of the node that asks says so."""

    def wrong(right: Wrong) -> Wrong:
        def is_apart(rounds: ClockPoller, begin: ClockPoll, end: ClockPoll) -> Any:
            me = rounds._view.me
            return right(rounds, begin._replace(clocks={me: begin.clocks[me]}), end)

        return is_apart

    with replaced(ClockPoller, "_is_apart", wrong):
        yield


@contextmanager
def takes_all_processes_for_one() -> Iterator[None]:
    """Step 6: a node that was started anew vouches for the time before."""

    def wrong(right: Wrong) -> Wrong:
        def init(watch: RemovalTracker, *args: Any, process: int, **options: Any) -> None:
            right(watch, *args, process=1, **options)

        return init

    with replaced(RemovalTracker, "__init__", wrong):
        yield


@contextmanager
def overlooks_detached_writes() -> Iterator[None]:
    """Step 7: who keeps such a write in memory is not asked about its key."""

    def wrong(right: Wrong) -> Wrong:
        def init(answers: TombstoneRequestHandler, *args: Any, **options: Any) -> None:
            right(answers, *args, **{**options, "has_detached": lambda: False})

        return init

    with replaced(TombstoneRequestHandler, "__init__", wrong):
        yield


@contextmanager
def asks_only_whom_it_knows() -> Iterator[None]:
    """Step 8: it does not matter whether others know of further nodes."""
    with replaced(ClusterView, "members_hash", lambda _: property(lambda view: b"")):
        yield


@contextmanager
def drops_whatever_is_there() -> Iterator[None]:
    """Step 9: a node collects a key on request without rechecking the key's current state."""
    with replaced(tombstone_answers, "_is_agreed", lambda _: lambda *_: True):
        yield
