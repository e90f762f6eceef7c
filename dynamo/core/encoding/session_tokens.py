"""Session tokens: the versions that a client has read and written, for its most recent keys.

With loose quorums a read may miss the client's own write. A token names the dots that the client
knows, so any node can tell whether an answer is too old: read-your-writes and monotonic reads
(Terry et al., "Session Guarantees for Weakly Consistent Replicated Data", 1994). It promises
nothing across keys. The client carries it, so neither nodes nor application servers keep anything.

    token    base64url of: version (1 byte) | number of keys (1 byte) | entries, oldest first
    entry    hash of the key (8 bytes) | primaries (1 byte) | u16 length | context (`codec/`)

In version 2 each entry ends with a prefix of the id of the primaries' region (4 bytes).
"""

import base64
import struct
from hashlib import blake2b
from typing import Final, NamedTuple

from dynamo.core.encoding.codec import decode_context, encode_context
from dynamo.core.versioning.siblings import (
    Context,
    DottedVersionVector,
    ShortContext,
    join_contexts,
)
from dynamo.errors import BadRequest, CodecError

NEW: Final = "new"
"""The token of a session that knows nothing yet."""

KEYS_MAX: Final = 16

BYTES_MAX: Final = 1500
"""The size limit of a token: 2,000 characters in base64, which fit into a cookie.

Above it the oldest keys are left out, but never the newest.
"""

WHOLE_ACTORS_MAX: Final = 4
"""The most actors for which a token stores a key's full context.

With more, it stores only the actors of live values (`ShortContext`), so that 16 keys fit.
"""

ACTORS_MAX: Final = 1024
"""The most actors of one key in all tokens of a request. Genuine tokens have one per sibling."""

HOME_BYTES: Final = 4

_NO_HOME = bytes(HOME_BYTES)
_HOME_BYTES_OF_VERSION = {1: 0, 2: HOME_BYTES}
_HASH_BYTES = 8
_ENTRY = struct.Struct(f">{_HASH_BYTES}sBH")


class SessionEntry(NamedTuple):
    """What a session knows of one key.

    Attributes:
        context: the dots that it has read or written.
        primaries: how many primaries surely have stored them.
        home: a prefix of the id of those primaries' region; b"" if unknown. If a read in that
            region does not find the dots, they were deleted and purged, so the read need not ask
            other regions.
    """

    context: Context
    primaries: int
    home: bytes = b""

    def join(self, other: "SessionEntry") -> "SessionEntry":
        """Merge two entries for the same key into one that covers the dots of both."""
        if self.context == other.context:
            if self.home != other.home:
                return self if self.home else other
            return max(self, other, key=lambda entry: entry.primaries)
        both = join_contexts(self.context, other.context)
        is_short = isinstance(self.context, ShortContext) or isinstance(other.context, ShortContext)
        home = self.home if self.home == other.home else b""
        return SessionEntry(
            ShortContext(both) if is_short else both, min(self.primaries, other.primaries), home
        )


class SessionState:
    """A decoded session token: an entry for each encoded key, updated by the client's requests."""

    def __init__(self) -> None:
        self._entries: dict[bytes, SessionEntry] = {}

    def entry(self, key: bytes) -> SessionEntry | None:
        """What the session knows of a key."""
        return self._entries.get(_hash(key))

    def context_with_session_dots(self, key: bytes, context: Context) -> Context:
        """Extend `context` by the dots that the session has read or written of this key."""
        entry = self.entry(key)
        return context if entry is None else entry.join(SessionEntry(context, 0)).context

    def record_read(
        self, key: bytes, clock: DottedVersionVector, primaries: int, home: bytes = b""
    ) -> None:
        """Record a read that returned a state with this `clock`.

        That state must include each of the session's writes of the key that still exists.
        """
        before = self._entries.pop(_hash(key), None)
        if clock.entries:
            entry = SessionEntry(_context_of(clock), primaries, home)
            if before is not None and before.context == entry.context:
                entry = entry.join(before)
            self._entries[_hash(key)] = entry

    def record_write(
        self, key: bytes, clock: DottedVersionVector, primaries: int, home: bytes = b""
    ) -> None:
        """Record a write, given the clock of the coordinator's state after it."""
        before = self._entries.pop(_hash(key), None)
        entry = SessionEntry(_context_of(clock), primaries, home)
        if before is not None and not clock.has_seen(before.context):
            entry = entry.join(before)
        self._entries[_hash(key)] = entry

    def to_token(self) -> str:
        """The session as text for the client."""
        entries: list[bytes] = []
        version = 2 if any(entry.home for entry in self._entries.values()) else 1
        size_bytes = 2
        for name, (context, primaries, home) in reversed(self._entries.items()):
            encoded = encode_context(context)
            end = (home or _NO_HOME)[: _HOME_BYTES_OF_VERSION[version]]
            size_bytes += _ENTRY.size + len(encoded) + len(end)
            if len(entries) == KEYS_MAX or (entries and size_bytes > BYTES_MAX):
                break
            entries.append(_ENTRY.pack(name, primaries, len(encoded)) + encoded + end)
        whole = bytes([version, len(entries)]) + b"".join(reversed(entries))
        return base64.urlsafe_b64encode(whole).rstrip(b"=").decode()

    @classmethod
    def from_token(cls, tokens: str) -> "SessionState":
        """The session of a token, or of several that are separated by commas.

        Raises:
            BadRequest: a token is malformed.
        """
        session = cls()
        for token in map(str.strip, tokens.split(",")):
            try:
                entries = [] if token == NEW else _entries_in(token)
            except (CodecError, ValueError, struct.error) as error:
                raise BadRequest(
                    f"invalid session token: send the most recent token unchanged, or '{NEW}' to"
                    " start a session"
                ) from error
            for name, entry in entries:
                before = session._entries.pop(name, None)
                session._entries[name] = entry if before is None else entry.join(before)
                if len(session._entries[name].context) > ACTORS_MAX:
                    raise BadRequest(
                        f"a session token cannot track more than {ACTORS_MAX} writers per key"
                    )
        return session


def _hash(key: bytes) -> bytes:
    return blake2b(key, digest_size=_HASH_BYTES).digest()


def _context_of(clock: DottedVersionVector) -> Context:
    entries = clock.entries.items()
    if len(entries) <= WHOLE_ACTORS_MAX:
        return {actor: seen for actor, (seen, _) in entries}
    return ShortContext({actor: seen for actor, (seen, gone) in entries if seen > gone})


def _entries_in(token: str) -> list[tuple[bytes, SessionEntry]]:
    data = base64.b64decode(token + "=" * (-len(token) % 4), b"-_", validate=True)
    version, count = data[:2]
    entries = []
    at = 2
    home_bytes = _HOME_BYTES_OF_VERSION.get(version, 0)
    for _ in range(count):
        name, primaries, size_bytes = _ENTRY.unpack_from(data, at)
        end = at + _ENTRY.size + size_bytes
        context = decode_context(data[end - size_bytes : end])
        home = data[end : end + home_bytes]
        entries.append((name, SessionEntry(context, primaries, b"" if home == _NO_HOME else home)))
        at = end + home_bytes
    if version not in _HOME_BYTES_OF_VERSION or at != len(data):
        raise CodecError("unsupported token version or length")
    return entries
