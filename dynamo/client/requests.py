"""Requests of the client, independent of the endpoint."""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from dynamo.client.paths import Option
from dynamo.errors import BadRequest

SMALL_BYTES_MAX = 64 * 1024
"""The largest request or response body whose transfer time is considered negligible."""


@dataclass(slots=True, kw_only=True)
class ClientRequest:
    """One request. Treat it as immutable: it is not frozen only because that is slower.

    Attributes:
        is_query: a POST that only reads.
        is_idempotent: a write that may be done twice.
        encoded_key: the key of the object that it is for; None for other requests.
        expires_at_s: when the written value expires, by `time.monotonic`. Each attempt sends the
            time that is left then.
    """

    method: str
    path: str
    options: Sequence[Option] = ()
    headers: Mapping[str, str] = field(default_factory=dict)
    # Hidden from repr, as it may contain a password.
    body: bytes | None = field(default=None, repr=False)
    is_query: bool = False
    is_idempotent: bool = False
    encoded_key: bytes | None = None
    expires_at_s: float | None = None

    def for_key(self, encoded_key: bytes, options: Sequence[Option]) -> "ClientRequest":
        """A copy with a key and further options; much faster than `dataclasses.replace`."""
        return ClientRequest(
            method=self.method,
            path=self.path,
            options=[*self.options, *options],
            headers=self.headers,
            body=self.body,
            is_query=self.is_query,
            is_idempotent=self.is_idempotent,
            encoded_key=encoded_key,
            expires_at_s=self.expires_at_s,
        )

    @property
    def is_read(self) -> bool:
        """Whether the request changes nothing."""
        return self.method == "GET" or self.is_query

    @property
    def may_be_repeated(self) -> bool:
        """Whether sending it twice is safe."""
        return self.is_read or self.is_idempotent

    @property
    def is_small(self) -> bool:
        """Whether a healthy node should respond promptly: one key, a small body and no trace."""
        return (
            self.encoded_key is not None
            and len(self.body or b"") <= SMALL_BYTES_MAX
            and ("trace", True) not in self.options
            and not self.path.startswith("/admin/")
        )


@dataclass(slots=True, kw_only=True)
class EndpointAttempt:
    """One attempt to send a request to an endpoint.

    Attributes:
        dial_s: time limit for connecting.
        answer_s: time limit for the whole attempt.
        on_headers: called when the response headers arrive.
        needs_new_connection: whether to bypass the pool, whose connections may be dead.
        is_unsent: set by the transport until it obtains a connection for the attempt.
    """

    url: str
    dial_s: float
    answer_s: float
    on_headers: Callable[[], None] | None = None
    needs_new_connection: bool = False
    is_unsent: bool = False

    def mark_sent(self) -> None:
        """Record that the request is about to be written to a connection."""
        self.is_unsent = False


def checked_timeout_s(timeout_s: float, name: str = "timeout_s") -> float:
    """Check and return a timeout.

    Raises:
        BadRequest: it is not a finite positive number.
    """
    try:
        good = 0 < timeout_s < math.inf
    except TypeError:  # not a number
        good = False
    if not good:
        raise BadRequest(f"{name} must be a finite positive number, got {timeout_s!r:.80}")
    return timeout_s
