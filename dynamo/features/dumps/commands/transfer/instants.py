"""Formats and parses the expiry times in import and export files.

Redis clients can set an expiry some 285,000 years ahead, and `datetime` ends with the year 9999.
The calendar repeats every 400 years, so a later time is shifted into range by multiples of 400
years, which are added back after the conversion.
"""

import math
import re
from datetime import UTC, datetime
from typing import Final

_CYCLE_YEARS: Final = 400
_CYCLE_MS: Final = 146_097 * 86_400_000

_NEVER: Final = ("never", "infinity")  # PostgreSQL writes "infinity"
_UNIX_TIME: Final = re.compile(r"[1-9][0-9]{9}(\.[0-9]+)?")
"""Matches Unix times from 2001 to 2286, which have ten digits.

Other numbers are refused as ambiguous: they may mean "never", a date such as 20300131, or a
spreadsheet's day number.
"""

_TIME: Final = re.compile(
    r"\+?([0-9]{4,6})(-\d\d-\d\d[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(Z|UTC|[+-]\d\d(?::?\d\d)?)"
)


def format_timestamp(at_s: float) -> str:
    """A Unix time as in RFC 3339, to the millisecond, with as many digits as its year needs."""
    cycles, at_ms = divmod(round(at_s * 1000), _CYCLE_MS)
    time = datetime.fromtimestamp(at_ms / 1000, UTC).replace(tzinfo=None)
    return f"{time.year + cycles * _CYCLE_YEARS}{time.isoformat()[4:]}Z"


def parse_timestamp_s(given: str | float) -> float:
    """The Unix time that a file names; infinite for "never".

    Raises:
        ValueError: the text is not an unambiguous point in time.
    """
    text = str(given).strip()
    if text.lower() in _NEVER:
        return math.inf
    if _UNIX_TIME.fullmatch(text):
        return float(text)
    if parts := _TIME.fullmatch(text.upper()):
        cycles, year = divmod(int(parts[1]) - 2000, _CYCLE_YEARS)
        try:
            time = datetime.fromisoformat(f"{2000 + year}{parts[2]}{parts[3].replace('UTC', 'Z')}")
        except ValueError:
            pass
        else:
            return time.timestamp() + cycles * _CYCLE_MS / 1000
    raise ValueError(
        f"expires_at is {text!r:.80}, but must be a timestamp with a time zone (such as"
        " 2030-01-31T18:00:00Z), a ten-digit Unix time in seconds, or never"
    )
