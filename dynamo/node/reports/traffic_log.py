"""Remembers the hot keys of this node's clients, and their last slow and failed requests."""

from collections import Counter, deque
from collections.abc import Callable
from typing import Final, NamedTuple

from dynamo.core.ids import Key
from dynamo.core.receipts import Receipt, encode_receipt
from dynamo.core.reports.fields import key_as_text
from dynamo.core.reports.traffic import (
    HOT_KEYS_MAX,
    REQUESTS_MAX,
    FrequentKeyCounter,
    NodeNotableRequest,
    NodeTraffic,
)
from dynamo.node.requests.observers import SAMPLE_EVERY, Kind, SlowOrFailedRequest

KEPT_S: Final = 3600
_WINDOW_S: Final = 30
_ERROR_CHARS_MAX: Final = 300

_SAMPLES_MIN: Final = 2
"""A key is reported as hot only with this many samples, since one says nothing about a rate."""


class _Window:
    def __init__(self, began_s: float) -> None:
        self.began_s = began_s
        self.samples = 0
        self.gets, self.puts = FrequentKeyCounter(), FrequentKeyCounter()


class _LoggedRequest(NamedTuple):
    """A slow or failed request.

    Only the error's text is kept, because its traceback would keep the request's value in memory.
    """

    at_s: float
    key: Key
    kind: Kind
    took_ms: float
    error: str | None
    receipt: Receipt


class TrafficLog:
    """Records hot keys, and slow and failed requests.

    Old data is dropped lazily, on the next call.
    """

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self._clock_s = clock_s
        self._previous, self._current = _Window(clock_s()), _Window(clock_s())
        self._slow_requests = deque[_LoggedRequest](maxlen=REQUESTS_MAX)
        self._failed_requests = deque[_LoggedRequest](maxlen=REQUESTS_MAX)

    def on_sample(self, key: Key, kind: Kind) -> None:
        """Count a sampled request."""
        self._advance_window()
        window = self._current
        window.samples += 1
        (window.gets if kind == "get" else window.puts).add(key)

    def record_slow_or_failed(self, request: SlowOrFailedRequest) -> None:
        """Keep a slow or failed request."""
        error = None if request.error is None else str(request.error)[:_ERROR_CHARS_MAX]
        if request.error is not None and request.kind != "get" and not request.error.definite:
            error = f"{error}; the write may have taken effect"
        took_ms = round(1000 * request.duration_s, 3)
        kept = _LoggedRequest(
            self._clock_s(), request.key, request.kind, took_ms, error, request.receipt
        )
        (self._slow_requests if error is None else self._failed_requests).append(kept)

    def _advance_window(self) -> None:
        if passed := (self._clock_s() - self._current.began_s) // _WINDOW_S:
            began_s = self._current.began_s + passed * _WINDOW_S
            self._previous = self._current if passed == 1 else _Window(began_s - _WINDOW_S)
            self._current = _Window(began_s)

    def report(self) -> NodeTraffic:
        """This node's request rate, hot keys, and recent slow and failed requests."""
        self._advance_window()
        now_s, old, new = self._clock_s(), self._previous, self._current
        per_s = SAMPLE_EVERY / max(now_s - old.began_s, 1)
        gets = Counter(old.gets.counts) + Counter(new.gets.counts)
        puts = Counter(old.puts.counts) + Counter(new.puts.counts)
        return NodeTraffic(
            requests_s=per_s * (old.samples + new.samples),
            hot=[
                (key_as_text(key), per_s * gets[key], per_s * puts[key])
                # Send more keys than are shown: one may be among the hottest only when summed over
                # all nodes.
                for key, samples in (gets + puts).most_common(2 * HOT_KEYS_MAX)
                if samples >= _SAMPLES_MIN
            ],
            notable=[
                NodeNotableRequest(
                    age_ms=round(1000 * (now_s - kept.at_s)),
                    name=key_as_text(kept.key),
                    kind=kept.kind,
                    took_ms=kept.took_ms,
                    error=kept.error,
                    receipt=encode_receipt(kept.receipt),
                )
                for kept in (*self._slow_requests, *self._failed_requests)
                if now_s - kept.at_s < KEPT_S
            ],
        )
