"""The absolute deadline of a write, after which the write must not start.

A write gets its timestamp when it starts, so one that was delayed in a proxy or a socket buffer
could overwrite a newer value. Unlike a connection reset, a deadline passes through every hop.

The deadline is checked when a request is routed, and again after waiting for its password check,
its body or the read that checks a sent-back entry. It does not shorten a write that has started: a
client with a wrong clock can safely resend a rejected write, but not an interrupted one.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from dynamo.core.support.deadline_headers import CLOCK_HEADER, DEADLINE_HEADER, TIME_DIGITS_MAX
from dynamo.core.support.warning_codes import WarningCode
from dynamo.errors import BadRequest, RequestError

IGNORED_DEADLINE: Final = (
    f"{WarningCode.IGNORED_HEADER}: {DEADLINE_HEADER.lower()} has no effect on a read"
)

_WRONG_UNIT_RATIO: Final = 100
"""A deadline this many times smaller than the current time is in seconds, or is a duration."""


class DeadlinePassed(RequestError):
    """A write was not started, because its deadline had passed."""

    definite = True


class WriteDeadline(msgspec.Struct, frozen=True):
    """The value of a write's deadline header, and the clock that it refers to."""

    text: bytes
    cluster_ms: Callable[[], int]

    @property
    def has_wrong_unit(self) -> bool:
        """Whether the value is evidently in seconds or a duration, which is the client's fault."""
        return self._is_well_formed and int(self.text) * _WRONG_UNIT_RATIO < self.cluster_ms()

    @property
    def _is_well_formed(self) -> bool:
        return self.text.isdigit() and len(self.text) <= TIME_DIGITS_MAX

    def check(self) -> None:
        """Check that the write may start now.

        Raises:
            BadRequest: the header is malformed. Ignoring it would leave the write unprotected.
            DeadlinePassed: it is too late.
        """
        if not self._is_well_formed:
            raise BadRequest(
                f"{DEADLINE_HEADER} must be a single Unix time in whole milliseconds,"
                f" got {self.text.decode('latin-1')!a:.40}"
            )
        late_ms = self.cluster_ms() - int(self.text)
        if late_ms > 0 and self.has_wrong_unit:
            # Not a BadRequest: a client whose clock was reset to 1970 resends after this error.
            raise DeadlinePassed(
                f"the write was not started: {DEADLINE_HEADER} must be a Unix time in milliseconds,"
                f" but {int(self.text)} appears to be in seconds or a duration; add your timeout in"
                f" milliseconds to the current time, which is {self.cluster_ms()}"
            )
        if late_ms > 0:
            raise DeadlinePassed(
                f"the write was not started, because its deadline passed {late_ms} ms ago; if it is"
                f" still wanted, correct your clock from {CLOCK_HEADER} and send it again"
            )
