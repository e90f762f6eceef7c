"""Commands that set and show when a key expires."""

from typing import Final, Literal, NamedTuple

from dynamo.core.datatypes.content import NUMBERS
from dynamo.core.datatypes.operations import READ_KEY, Outcome, Touch
from dynamo.features.redis.rules.command import (
    CommandCaller,
    CommandPlan,
    Planner,
    Words,
    constant_reply_plan,
    integer_reply,
    parse_integer,
    single_operation_plan,
)
from dynamo.features.redis.rules.replies import Failure, Reply, quote_argument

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


class ExpiryTimeFormat(NamedTuple):
    """How a command gives a time: in which unit, and whether relative to now or as Unix time."""

    unit_ms: int
    is_from_now: bool

    def parse_expiry(
        self, caller: CommandCaller, words: Words, time: bytes, *, least: int = 1
    ) -> Expiry:
        """Parse a command's `time` argument."""
        count = parse_integer(time)
        time_ms = count * self.unit_ms
        at_ms = time_ms + caller.now_ms() if self.is_from_now else time_ms
        if count < least or time_ms not in NUMBERS or at_ms not in NUMBERS:
            raise Failure(f"ERR invalid expire time in '{words[0].lower().decode()}' command")
        return Expiry(max(at_ms, 0), time_ms if self.is_from_now else None)


EX: Final = ExpiryTimeFormat(1000, is_from_now=True)
PX: Final = ExpiryTimeFormat(1, is_from_now=True)
EXAT: Final = ExpiryTimeFormat(1000, is_from_now=False)
PXAT: Final = ExpiryTimeFormat(1, is_from_now=False)


def expire(scale: ExpiryTimeFormat) -> Planner:
    """EXPIRE key time [NX | XX | GT | LT], and its relatives."""

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        for word in words[3:]:
            if word.upper() not in _CONDITIONS:
                raise Failure(f"ERR Unsupported option {quote_argument(word)}")
        given = {word.upper() for word in words[3:]}
        if b"NX" in given and len(given) > 1:
            raise Failure("ERR NX and XX, GT or LT options at the same time are not compatible")
        if {b"GT", b"LT"} <= given:
            raise Failure("ERR GT and LT options at the same time are not compatible")
        at_ms, ttl_ms = scale.parse_expiry(caller, words, words[2], least=NUMBERS.start)
        only_if = tuple(_CONDITIONS[word] for word in sorted(given))
        return single_operation_plan(
            caller, words[1], Touch(at_ms, only_if, ttl_ms=ttl_ms), integer_reply
        )

    return plan


def persist(caller: CommandCaller, words: Words) -> CommandPlan:
    """PERSIST key."""
    return single_operation_plan(caller, words[1], Touch(None, ("expiring",)), integer_reply)


def ttl(scale: ExpiryTimeFormat) -> Planner:
    """TTL key, and its relatives: -2 if it is missing, -1 if it never expires."""

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        def render(outcome: Outcome) -> Reply:
            found = outcome.found
            if found is None or found.expires_at_ms is None:
                return -2 if found is None else -1
            # If the read was part of an update, `outcome.number` is that update's time. Count the
            # TTL from it, and not from the current time.
            zero_ms = (outcome.number or caller.now_ms()) if scale.is_from_now else 0
            left_ms = max(found.expires_at_ms - zero_ms, 0)
            return (left_ms + scale.unit_ms // 2) // scale.unit_ms

        return single_operation_plan(caller, words[1], READ_KEY, render)

    return plan


def time(caller: CommandCaller, _: Words) -> CommandPlan:
    """TIME: the cluster's time, by which keys expire."""
    seconds, microseconds = divmod(caller.now_us(), 10**6)
    return constant_reply_plan([b"%d" % seconds, b"%d" % microseconds])
