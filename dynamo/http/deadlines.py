"""The absolute deadline of a write, after which the write must not start.

A write gets its timestamp when it starts, so one that was delayed in a proxy or a socket buffer
could overwrite a newer value. Unlike a connection reset, a deadline passes through every hop.

The deadline is checked when a request is routed, and again after waiting for its password check or
its body. It does not shorten a write that has started: a client with a wrong clock can safely
resend a rejected write, but not an interrupted one.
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


class DeadlinePassed(RequestError):
    """A write was not started, because its deadline had passed."""

    definite = True


class WriteDeadline(msgspec.Struct, frozen=True):
    """The value of a write's deadline header, and the clock that it refers to."""

    text: bytes
    cluster_ms: Callable[[], int]

    def check(self) -> None:
        """Check that the write may start now.

        Raises:
            BadRequest: the header is malformed. Ignoring it would leave the write unprotected.
            DeadlinePassed: it is too late.
        """
        if not self.text.isdigit() or len(self.text) > TIME_DIGITS_MAX:
            raise BadRequest(
                f"{DEADLINE_HEADER} must be a single Unix time in whole milliseconds,"
                f" got {self.text.decode('latin-1')!a:.40}"
            )
        late_ms = self.cluster_ms() - int(self.text)
        if late_ms > 0:
            raise DeadlinePassed(
                f"the write was not started, because its deadline passed {late_ms} ms ago; if it is"
                f" still wanted, correct your clock from {CLOCK_HEADER} and send it again"
            )
