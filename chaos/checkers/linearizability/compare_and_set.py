"""Models one key of a consistent bucket as a compare-and-set register, for `order_search.py`.

A condition and its write are one atomic step, and a failed condition (412) is a read. A request
with a response takes effect between its start and that response. A request with an unknown outcome
takes effect at any later time, or never. A value expires once, at the time set by its TTL.

The key is initially missing, and each put writes a unique value. Callers omit the requests that
definitely failed. Both the lab and the swarm tests use this model.
"""

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from chaos.checkers.linearizability.history_check import STEPS_MAX, SearchGivenUp
from chaos.checkers.linearizability.order_search import Move, OrderSearch

ANY_VALUE: Final = "*"


class Version(NamedTuple):
    """A stored value. The ETag and the context are None if no response included them."""

    value: int | None = None
    etag: str | None = None
    context: str | None = None

    @property
    def tokens(self) -> set[str]:
        """The strings by which a condition can name this version."""
        return {token for token in (self.etag, self.context) if token is not None}


MISSING: Final = Version()


class ObservedRequest(NamedTuple):
    """One request for the key, and its response.

    Attributes:
        verb: get, put, delete, touch, flush or restore.
        ended_s: when the response arrived; infinite if the outcome is unknown.
        status: 200 for a value that was read, 204 for a change, 404 or 412.
        value: the value to write.
        expects: an ETag, a context or `ANY_VALUE`. A put without one only creates the key, and a
            delete without one is unconditional.
        replaces: whether a restore may overwrite any value, rather than only a lower one.
        shown: the version in the response.
    """

    verb: str
    began_s: float
    ended_s: float = math.inf
    status: int = 0
    value: int | None = None
    expects: str | None = None
    ttl_s: float = 0.0
    replaces: bool = False
    shown: Version = MISSING

    @property
    def is_answered(self) -> bool:
        return self.ended_s < math.inf


def find_unexplained_response(
    history: Sequence[ObservedRequest], *, clock_error_s: float = 0.0, steps_max: int = STEPS_MAX
) -> int | SearchGivenUp | None:
    """The index of the earliest response that no order explains; None if the key is linearizable.

    `clock_error_s` is how much earlier or later than its TTL a value may expire.
    """
    if (found := _Search(history, clock_error_s).run(steps_max)) is None:
        return SearchGivenUp(steps=steps_max)
    if found.complete:
        return None
    responses = sorted(
        (request.ended_s, n) for n, request in enumerate(history) if request.is_answered
    )

    def is_refuted_by(response: tuple[float, int]) -> bool:
        known = [
            request
            if (request.ended_s, n) <= response
            else request._replace(ended_s=math.inf, shown=MISSING)
            for n, request in enumerate(history)
            if request.began_s <= response[0]
        ]
        result = _Search(known, clock_error_s).run(steps_max)
        return result is not None and not result.complete

    return responses[bisect_left(responses, True, hi=len(responses) - 1, key=is_refuted_by)][1]


_State = tuple[Version, ObservedRequest | None]
"""The current version, and the request that set its TTL."""

_GONE: Final[_State] = (MISSING, None)


class _Search(OrderSearch[ObservedRequest, _State]):
    def __init__(self, history: Sequence[ObservedRequest], clock_error_s: float) -> None:
        calls = [request for request in history if request.is_answered or request.verb != "get"]
        calls.sort(key=attrgetter("began_s"))
        super().__init__(calls, _GONE, attrgetter("began_s", "ended_s"))
        self._error_s = clock_error_s
        self._shown_by = defaultdict[str, int](int)
        for number, request in enumerate(self.calls):
            for token in request.shown.tokens:
                self._shown_by[token] |= 1 << number

    def possible_moves(self, state: _State, ready: list[int]) -> list[Move[_State]]:
        expiring = state[1]
        vanishes_from_s = math.inf
        expired_by_s = math.inf
        if expiring:
            vanishes_from_s = expiring.began_s + expiring.ttl_s - self._error_s
            expired_by_s = expiring.ended_s + expiring.ttl_s + self._error_s
        ready.sort(key=lambda number: self.calls[number].ended_s)
        moves: list[Move[_State]] = []
        for number in ready:
            request = self.calls[number]
            if request.began_s > expired_by_s:
                continue
            for after in self._states_after(request, state):
                if after == state and request.status != 204:
                    # A read changes nothing in any state, so placing it now rules out no order.
                    return [([number], state)]
                moves.append(([number], after))
        if expiring and vanishes_from_s <= self.calls[ready[0]].ended_s:
            moves.append(([], _GONE))
        return moves

    def _states_after(self, request: ObservedRequest, state: _State) -> Iterator[_State]:
        for status, after in _results(request, state):
            if not request.is_answered:
                if after != state:
                    yield after
            elif status == request.status and (
                version := self._learn_tokens(after[0], request.shown)
            ):
                yield version, after[1]

    def _learn_tokens(self, version: Version, shown: Version) -> Version | None:
        """Add a response's ETag and context to `version`; None if it shows a different version."""
        if shown.value is None:
            return version
        if shown.value != version.value:
            return None
        for token, known in ((shown.etag, version.etag), (shown.context, version.context)):
            if token and token != known and (known or self._shown_by[token] & self.placed):
                return None
        return Version(version.value, shown.etag or version.etag, shown.context or version.context)


def _results(request: ObservedRequest, state: _State) -> list[tuple[int, _State]]:
    """Each status that a request may receive in a state, with the resulting state."""
    version = state[0]
    expiring = request if request.ttl_s else None
    exists = version.value is not None
    written = (Version(request.value), expiring)
    holds = request.expects in version.tokens or (exists and request.expects == ANY_VALUE)
    match request.verb:
        case "get":
            return [(200 if exists else 404, state)]
        case "touch":
            return [(204, (version, expiring)) if exists else (404, state)]
        case "flush":
            return [(204, _GONE)]
        case "restore":
            may_write = (
                version.value is None or request.replaces or version.value < (request.value or 0)
            )
            return [(204, written)] if may_write else []
        case "put":
            return [(204, written) if holds or not (exists or request.expects) else (412, state)]
        case "delete" if exists:
            return [(204, _GONE) if holds or not request.expects else (412, state)]
    return [(404, state), (412, state)] if request.expects else [(404, state)]
