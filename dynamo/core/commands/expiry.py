"""Commands that set and show when a key expires."""

from typing import Final, Literal, NamedTuple

from dynamo.core.commands.command import (
    Caller,
    CommandPlan,
    Planner,
    Words,
    integer,
    number_of,
    on_key,
    ready,
)
from dynamo.core.commands.replies import Failure, Reply, quoted
from dynamo.core.datatypes.content import NUMBERS
from dynamo.core.datatypes.operations import LOOK, Outcome, Touch

_CONDITIONS: Final[dict[bytes, Literal["lasting", "expiring", "later", "sooner"]]] = {
    b"NX": "lasting",
    b"XX": "expiring",
    b"GT": "later",
    b"LT": "sooner",
}


class Expiry(NamedTuple):
    """The expiry arguments of `Touch` and `SetText`. The default is no expiry."""

    at_ms: int | None = None
    ttl_ms: int | None = None


class Scale(NamedTuple):
    """How a command counts time: in which unit, and from now or from 1970."""

    unit_ms: int
    is_from_now: bool

    def expiry(self, caller: Caller, words: Words, time: bytes, *, least: int = 1) -> Expiry:
        """Parse a command's `time` argument."""
        count = integer(time)
        time_ms = count * self.unit_ms
        at_ms = time_ms + caller.now_ms() if self.is_from_now else time_ms
        if count < least or time_ms not in NUMBERS or at_ms not in NUMBERS:
            raise Failure(f"ERR invalid expire time in '{words[0].lower().decode()}' command")
        return Expiry(max(at_ms, 0), time_ms if self.is_from_now else None)


EX: Final = Scale(1000, is_from_now=True)
PX: Final = Scale(1, is_from_now=True)
EXAT: Final = Scale(1000, is_from_now=False)
PXAT: Final = Scale(1, is_from_now=False)


def expire(scale: Scale) -> Planner:
    """EXPIRE key time [NX | XX | GT | LT], and its relatives."""

    def plan(caller: Caller, words: Words) -> CommandPlan:
        for word in words[3:]:
            if word.upper() not in _CONDITIONS:
                raise Failure(f"ERR Unsupported option {quoted(word)}")
        given = {word.upper() for word in words[3:]}
        if b"NX" in given and len(given) > 1:
            raise Failure("ERR NX and XX, GT or LT options at the same time are not compatible")
        if {b"GT", b"LT"} <= given:
            raise Failure("ERR GT and LT options at the same time are not compatible")
        at_ms, ttl_ms = scale.expiry(caller, words, words[2], least=NUMBERS.start)
        only_if = tuple(_CONDITIONS[word] for word in sorted(given))
        return on_key(caller, words[1], Touch(at_ms, only_if, ttl_ms=ttl_ms), number_of)

    return plan


def persist(caller: Caller, words: Words) -> CommandPlan:
    """PERSIST key."""
    return on_key(caller, words[1], Touch(None, ("expiring",)), number_of)


def ttl(scale: Scale) -> Planner:
    """TTL key, and its relatives: -2 if it is missing, -1 if it never expires."""

    def plan(caller: Caller, words: Words) -> CommandPlan:
        def render(outcome: Outcome) -> Reply:
            found = outcome.found
            if found is None or found.expires_at_ms is None:
                return -2 if found is None else -1
            # Inside an update, count from the update's fixed time, which is in `outcome.number`.
            zero_ms = (outcome.number or caller.now_ms()) if scale.is_from_now else 0
            left_ms = max(found.expires_at_ms - zero_ms, 0)
            return (left_ms + scale.unit_ms // 2) // scale.unit_ms

        return on_key(caller, words[1], LOOK, render)

    return plan


def time(caller: Caller, _: Words) -> CommandPlan:
    """TIME: the cluster's time, by which keys expire."""
    seconds, microseconds = divmod(caller.now_us(), 10**6)
    return ready([b"%d" % seconds, b"%d" % microseconds])
