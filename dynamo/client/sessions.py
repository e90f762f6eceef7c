"""Read-your-writes: a token that says what one user has written and read."""

import re
import threading
from collections.abc import Sequence

from dynamo.errors import BadRequest

_TOKEN = re.compile(r"[\w=.~-]+", re.ASCII)
_BETWEEN = ":"


class Session:
    """Provides read-your-writes and monotonic reads to requests that pass it as `session=`.

    The guarantee covers the 16 most recently used keys, through any node and with any quorums. A
    read fails if it cannot reach an up-to-date replica. To continue in another process, pass it
    `session.token`, for example in a cookie, and call `Session(token)` there. Threads and tasks can
    share a session.
    """

    def __init__(self, token: str | None = None) -> None:
        """Start a new session, or resume one from its `token`.

        Raises:
            BadRequest: The token is malformed.
        """
        # Usually one server token. Parallel requests leave several; the next request sends them
        # all, and gets one merged token back.
        self._parts = token.split(_BETWEEN) if token else []
        self._lock = threading.Lock()
        if not all(map(_TOKEN.fullmatch, self._parts)):
            raise BadRequest(f"invalid session token: {token!r:.80}")

    @property
    def token(self) -> str:
        """The session's state, as ASCII that needs no quoting in a cookie; "" for a new session."""
        return _BETWEEN.join(self._parts)

    def parts(self) -> Sequence[str]:
        """The server's tokens to send with a request."""
        return self._parts

    def advance(self, sent: Sequence[str], answered: str) -> None:
        """Replace the tokens that a request carried by the one in its answer."""
        with self._lock:
            self._parts = [part for part in self._parts if part not in (*sent, answered)] + [
                answered
            ]
