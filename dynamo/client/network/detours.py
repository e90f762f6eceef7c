"""Remembers the keys that were last written somewhere other than their first-choice endpoint.

When a partition begins, nodes are briefly slow, and the client may write a key on the other side.
If it returned to its first choice as soon as that node recovered, it would not see its own write.
"""

from collections import OrderedDict
from collections.abc import Callable

DETOUR_S = 300.0
"""How long a key stays at the other endpoint, which may have to forward its requests."""

KEYS_MAX = 10_000


class Detours:
    """The endpoint and the end of each key's detour. The oldest ones are dropped first."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._by_key: OrderedDict[bytes, tuple[str, float]] = OrderedDict()

    def url_of(self, encoded_key: bytes) -> str | None:
        """The endpoint to try before the key's primaries, if there is one."""
        detour = self._by_key.get(encoded_key)
        return detour[0] if detour and self._now_s() < detour[1] else None

    def record(self, encoded_key: bytes, url: str) -> None:
        """Prefer the endpoint that has just written a key."""
        self._by_key[encoded_key] = url, self._now_s() + DETOUR_S
        self._by_key.move_to_end(encoded_key)
        if len(self._by_key) > KEYS_MAX:
            self._by_key.popitem(last=False)
