"""Parses the times in a history file to seconds. Any origin will do, if all times share it."""

import calendar
import enum
import re
from typing import Final, NamedTuple

_SECONDS_MAX: Final = 1e11
"""Unix seconds reach this in the year 5138, so a larger time is in milliseconds or a finer unit."""

_ISO_8601: Final = re.compile(
    r"(\d{4})-?(\d\d)-?(\d\d)[T ](\d\d):?([0-5]\d)(?::?([0-5]\d|60)(?:[.,](\d+))?)?"
    r" ?(?:(Z)|([-+\N{MINUS SIGN}])(\d\d)(?::?(\d\d))?)?",
    re.IGNORECASE,
)


class ClockKind(enum.StrEnum):
    """The form of a time in a history file. Times of different forms cannot be compared."""

    NUMBER = "a number"
    LOCAL = "a date without a time zone"
    WORLD = "a date with a time zone"


class Instant(NamedTuple):
    """A time in seconds, and its kind of clock."""

    at_s: float
    clock: ClockKind


def parse_instant(value: object) -> Instant | None:
    """Parse a time in seconds or ISO 8601; None for anything else, milliseconds included."""
    if isinstance(value, str):
        if found := _ISO_8601.fullmatch(value.strip()):
            return _date(found)
        try:
            value = float(value)
        except ValueError:
            return None
    if isinstance(value, bool) or not isinstance(value, int | float):
        return None
    # Check the range before `float()`, which overflows on a huge int. This rejects NaN too.
    return Instant(float(value), ClockKind.NUMBER) if abs(value) < _SECONDS_MAX else None


def _date(found: re.Match[str]) -> Instant | None:
    """Convert a matched ISO 8601 date to an `Instant`; None if there is no such date or time.

    It is parsed by hand, because checkers may not import `datetime`, which can read the clock.
    """
    year, month, day, hour, minute, second = (int(part or 0) for part in found.groups()[:6])
    fraction, utc, sign, hours, minutes = found.groups()[6:]
    if not (year and 1 <= month <= 12 and 1 <= day <= calendar.monthrange(year, month)[1]):
        return None
    fraction_s = float(f"0.{fraction or 0}")
    if (hour, minute, second, fraction_s) > (24, 0, 0, 0):
        return None
    ahead_s = 60 * (60 * int(hours or 0) + int(minutes or 0)) * (1 if sign == "+" else -1)
    # Add the fraction last, so that one instant gives the same float in every time zone.
    at_s = calendar.timegm((year, month, day, hour, minute, second)) - ahead_s + fraction_s
    return Instant(at_s, ClockKind.WORLD if utc or sign else ClockKind.LOCAL)
