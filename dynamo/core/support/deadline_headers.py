"""The HTTP headers for write deadlines, shared by the server and the client.

Both hold a cluster time in Unix milliseconds.
"""

from typing import Final

DEADLINE_HEADER: Final = "X-Dynamo-Deadline"
"""In a request, the time after which the write must not start."""

CLOCK_HEADER: Final = "X-Dynamo-Clock"
"""In the response to a request with a deadline, the current time.

`X-Dynamo-Time` cannot serve this purpose, because its presence identifies a rejected attempt.
"""

TIME_DIGITS_MAX: Final = 15
"""Enough for any date, but not for a time that is mistakenly given in microseconds."""
