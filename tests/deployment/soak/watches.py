"""Watches through the load balancer, which reconnect as the manual describes."""

import threading
from collections import Counter
from contextlib import closing, suppress
from http.client import HTTPException
from urllib.parse import urlencode

from tests.deployment.hosts import entered
from tests.deployment.soak.checker import TOO_LARGE
from tests.deployment.soak.protocols import values_of
from tests.deployment.soak.values import names_of

SILENCE_S_MAX = 30
RECONNECT_PAUSE_S = 1


class Watch:
    """Follows either some keys or a prefix."""

    def __init__(self, stream, bucket, *, keys=(), prefix=None):
        self.name = f"watch of {prefix}*" if prefix else f"watch of {keys[0]} to {keys[-1]}"
        self.counts = Counter()
        query = urlencode({"prefix": prefix} if prefix else {"key": keys}, doseq=True)
        self._target = f"/buckets/{bucket}/watch?{query}"
        self._keys = keys
        self._prefix = prefix
        self._stream = stream
        self._stream.timeout_s = SILENCE_S_MAX
        self._lock = threading.Lock()
        self._states = {}
        self._is_synced = False

    def covers(self, key):
        return key.startswith(self._prefix) if self._prefix else key in self._keys

    def copy_states(self):
        """The latest state of each key, or None unless the connection has sent all keys."""
        with self._lock:
            return dict(self._states) if self._is_synced else None

    def run(self, namespace, stop):
        with entered(namespace):
            while not stop.is_set():
                with closing(self._stream), suppress(OSError, HTTPException):
                    self._follow(stop)
                with self._lock:
                    self._states = {}
                    self._is_synced = False
                stop.wait(RECONNECT_PAUSE_S)

    def interrupt(self):
        self._stream.interrupt()

    def _follow(self, stop):
        self.counts["connections"] += 1
        with closing(self._stream.read_events(self._target)) as events:
            for event in events:
                if stop.is_set():
                    return
                with self._lock:
                    self._apply(event)

    def _apply(self, event):
        if "synced" in event:
            self._is_synced = not event.get("partial")
        elif "values" in event:
            self._states[event["key"]] = names_of(values_of(event))
            self.counts["expiries" if event.get("expired") else "states"] += 1
        elif "too_large" in event:
            self._states[event["key"]] = TOO_LARGE
            self.counts["large states"] += 1
        elif "key" in event:
            self._states[event["key"]] = frozenset({f"(error: {event['code']})"})
            self.counts["errors"] += 1
