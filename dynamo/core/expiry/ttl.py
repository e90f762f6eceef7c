"""Times to live (TTL): which are allowed, and the instant of expiry that follows from one."""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple, TypeGuard

TTL_S_MIN: Final = 0.001
TTL_S_MAX: Final = 10 * 365 * 86_400
"""Ten years. A Unix timestamp sent by mistake is larger, and so is refused."""

JITTERED_TTL_S_MAX: Final = 2 * TTL_S_MAX
"""The longest time that a value can have left, since jitter can almost double its TTL."""


class Lifetime(NamedTuple):
    """How long a value lives.

    Attributes:
        ttl_s: 0 if it never expires.
        jitter: the fraction of `ttl_s` by which it may be shorter or longer, so that values written
            together do not expire together.
    """

    ttl_s: float = 0
    jitter: float = 0

    def expires_at_ms(self, now_ms: int, fraction: float) -> int | None:
        """The expiry time of a write at `now_ms`.

        `fraction` is a random number from 0 to 1, which picks the jitter.
        """
        if not self.ttl_s:
            return None
        return now_ms + max(round(1000 * self.ttl_s * (1 + self.jitter * (2 * fraction - 1))), 1)


def _is_number(value: object) -> TypeGuard[float]:
    return type(value) in (int, float)  # not isinstance: a bool is an int


def is_ttl(value: object) -> TypeGuard[float]:
    """Whether `ttl_s` may have this value."""
    return _is_number(value) and (value == 0 or TTL_S_MIN <= value <= TTL_S_MAX)


def is_jitter(value: object) -> TypeGuard[float]:
    """Whether `ttl_jitter` may have this value."""
    return _is_number(value) and 0 <= value < 1


ALLOWED: Final[Mapping[str, str]] = {
    "ttl_s": f"a number of seconds from {TTL_S_MIN} to {TTL_S_MAX}, or 0 for no expiry",
    "ttl_jitter": "a number that is at least 0 and less than 1, such as 0.1",
}

_CHECKS: Final[Mapping[str, Callable[[object], bool]]] = {"ttl_s": is_ttl, "ttl_jitter": is_jitter}


def lifetime_errors(given: Mapping[str, object]) -> dict[str, str]:
    """Validate a client's `ttl_s` and `ttl_jitter`. Returns a message for each invalid one."""
    return {
        name: f"must be {ALLOWED[name]}"
        for name, is_valid in _CHECKS.items()
        if name in given and not is_valid(given[name])
    }


def lifetime_of(properties: Mapping[str, object]) -> Lifetime:
    """The TTL and jitter in a bucket's stored properties.

    Old data may hold these properties unchecked, so invalid values are ignored.
    """
    ttl_s = properties.get("ttl_s")
    jitter = properties.get("ttl_jitter")
    return Lifetime(ttl_s if is_ttl(ttl_s) else 0, jitter if is_jitter(jitter) else 0)
