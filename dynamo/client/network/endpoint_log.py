"""Logs failovers, retries and changes in the state of endpoints.

Records name endpoints and error types only. Paths, headers, bodies and the text of responses can
contain keys, credentials or values, so they are never logged.
"""

import logging
from typing import Final

from dynamo.client.errors import Unavailable, Unreachable
from dynamo.errors import DynamoError

log: Final = logging.getLogger("dynamo.client")
log.addHandler(logging.NullHandler())  # print nothing unless the application configures logging

REPEAT_S: Final = 10.0
"""How long repetitions of an event at the same endpoint are logged only at DEBUG."""


class EndpointLog:
    """One client's log. The event loops of several threads may share it."""

    def __init__(self) -> None:
        self._logged_at_s: dict[tuple[str, str], float] = {}

    def record(self, level: int, now_s: float, message: str, url: str, *details: object) -> None:
        """Log an event. `message` is a format string, whose first argument is `url`."""
        last_s = self._logged_at_s.get((message, url))
        if last_s is not None and now_s - last_s < REPEAT_S:
            level = logging.DEBUG
        else:
            events = self._logged_at_s.copy().items()
            recent = {event: at_s for event, at_s in events if now_s - at_s < REPEAT_S}
            self._logged_at_s = recent | {(message, url): now_s}
        log.log(level, message, url, *details, stacklevel=2)


def describe_failure(error: DynamoError) -> str:
    """Summarize an error without anything that the request or its response contained."""
    if isinstance(error, Unreachable):  # nothing was sent, and the client wrote the message
        return str(error)
    if isinstance(error, Unavailable):
        return f"status {error.status}"
    return type(error).__name__
