"""Coordinates the reads of clients, on the node that receives them; counts and times each."""

from collections.abc import Sequence
from typing import Final

from dynamo.core.cluster.ring import Route
from dynamo.core.ids import Key, encode_key
from dynamo.core.quorum import ReadQuorum
from dynamo.core.session_tokens import Session
from dynamo.core.siblings import Siblings
from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError, ObjectTooLarge, PlacementPassed
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.pacing import Pacer
from dynamo.node.peers.epochs import Epochs
from dynamo.node.replica.replica import Replica
from dynamo.node.requests.each import each
from dynamo.node.requests.environment import Environment, catch_up
from dynamo.node.requests.reads.hedged_read import HedgedRead, Hedging
from dynamo.node.requests.reads.read import CopyRemoved, Read, ReadReport
from dynamo.node.requests.reads.read_pages import ReadPages
from dynamo.node.requests.reads.searching import Searching
from dynamo.node.requests.slow_requests import SLOW_S, Observers, notable
from dynamo.node.requests.tracing import Trace
from dynamo.node.stats import Stats
from dynamo.rpc.messages.replicas import KEYS_MAX

_ALONE_AT_ONCE: Final = 8
"""Keys that a page has left may be large, so few are read side by side."""


class Reader:
    """Coordinates reads."""

    def __init__(
        self,
        env: Environment,
        view: ClusterView,
        replica: Replica,
        searching: Searching,
        epochs: Epochs,
        stats: Stats,
        pacer: Pacer,
        observers: Observers,
    ) -> None:
        self._env = env
        self._view = view
        self._hedging = Hedging(env, view, replica)
        self._pages = ReadPages(self._hedging, view, replica)
        self._searching = searching
        self._epochs = epochs
        self._stats = stats
        self._pacer = pacer
        self._observers = observers
        self._clock_s = env.loop.time
        self._stopwatch_s = env.stopwatch_s

    async def get(
        self,
        key: Key,
        quorum: ReadQuorum,
        *,
        timeout_s: float,
        trace: Trace | None = None,
        report: ReadReport | None = None,
        session: Session | None = None,
    ) -> Siblings:
        """The merged state of `key` on the replicas that answer; EMPTY if it was never written.

        Args:
            key: the key to read.
            quorum: the answers that are needed.
            timeout_s: limit for the whole read.
            trace: the record for the receipt, if the client wants one.
            report: filled in with facts about the read.
            session: the state has all that this knows of the key, and is added to it.

        Raises:
            BadRequest: the key is not valid.
            QuorumError: too few replicas answered or can be reached.
            DeadlineExceeded: the read took too long.
        """
        began_s, until_s = self._stopwatch_s(), self._clock_s() + timeout_s
        encoded = encode_key(key)
        stats, observers, deadlines = self._stats, self._observers, self._env.deadlines
        observers.until_sample -= 1
        if not observers.until_sample:
            observers.sample(key, "get")
        stats.counters.node_gets += 1
        stats.gets.add()
        stats.gets_at_work += 1
        read: Read | HedgedRead | None = None
        failure = None
        try:
            while True:
                route = self._view.route(encoded, quorum.n, sloppy=quorum.sloppy)
                read = self._hedging.begin(encoded, route, quorum) if trace is None else None
                if read is None:
                    read = self._read_all(encoded, route, quorum, trace)
                deadlines.add(read, until_s)
                try:
                    state = await read.done
                    break
                except CopyRemoved:
                    if self._clock_s() >= until_s:
                        raise DeadlineExceeded(definite=True) from None
                except PlacementPassed:
                    await catch_up(self._epochs, route, until_s)
                finally:
                    deadlines.remove(read)
            if session is not None:
                holders = read.primaries() if read.is_unanimous() else 0
                state = await self._searching.complete(encoded, session, state, holders, until_s)
        except DynamoError as error:
            stats.counters.reads_unmet += 1
            failure = error
            raise
        finally:
            stats.gets_at_work -= 1
            took_s = self._stopwatch_s() - began_s
            stats.get_latency.add(took_s)
            self._pacer.observe(took_s)
            if (failure or took_s >= SLOW_S) and observers.allows(failure):
                account = None if read is None else read.account
                observers.report(notable(key, "get", took_s, failure, account))
        size_bytes = stats.answered(state)
        if report is not None:
            report.primaries, report.size_bytes = read.primaries(), size_bytes
        return state

    async def get_many(
        self, keys: Sequence[Key], quorum: ReadQuorum, *, timeout_s: float, bytes_max: int
    ) -> list[Siblings | DynamoError]:
        """`get` for distinct keys, each with its own error.

        Once the values have more than `bytes_max` together, further keys get `ObjectTooLarge`.
        """
        until_s, results = self._clock_s() + timeout_s, []

        async def alone(key: Key) -> Siblings:
            nonlocal bytes_max
            if (left_s := until_s - self._clock_s()) <= 0:
                raise DeadlineExceeded(definite=True)
            if bytes_max >= 0:
                state = await self.get(key, quorum, timeout_s=left_s)
                bytes_max -= state.size_bytes
                if bytes_max >= 0:
                    return state
            raise ObjectTooLarge("the values are too large for one answer; ask for fewer keys")

        for start in range(0, len(keys), KEYS_MAX):
            page = keys[start : start + KEYS_MAX]
            found: dict[Key, Siblings | DynamoError] = {}
            if bytes_max >= 0:
                for key, state in (await self.get_page(page, quorum, until_s)).items():
                    bytes_max -= state.size_bytes
                    if bytes_max >= 0:
                        found[key] = state
            if left := [key for key in page if key not in found]:
                found.update(zip(left, await each(left, alone, _ALONE_AT_ONCE), strict=True))
            results += [found[key] for key in page]
        return results

    async def get_page(
        self, keys: Sequence[Key], quorum: ReadQuorum, until_s: float
    ) -> dict[Key, Siblings]:
        """Those of up to `KEYS_MAX` distinct keys that can be read together. Raises nothing.

        The others need a `get`. The page counts as one latency.
        """
        began_s, stats = self._stopwatch_s(), self._stats
        try:
            names = {encode_key(key): key for key in keys}
        except BadRequest:
            return {}
        states = await self._pages.read([*names], quorum, until_s)
        found = {names[key]: state for key, state in states.items()}
        for state in states.values():
            stats.answered(state)
        stats.counters.node_gets += len(found)
        stats.gets.add(len(found))
        self._observers.sample_page([*found], "get")
        took_s = self._stopwatch_s() - began_s
        stats.get_latency.add(took_s)
        self._pacer.observe(took_s)
        return found

    def _read_all(self, key: bytes, route: Route, quorum: ReadQuorum, trace: Trace | None) -> Read:
        notes = None if trace is None else trace.begin_read(self._view.me)
        read = Read(self._env, key, route, quorum, notes)
        read.start()
        return read
