"""Records, for each running dump, the keys on which this node stores a transaction's lock.

`../commands/whole_transactions.py` explains how a dump uses them. A session is only in memory. If
it is lost, overflows or expires, the dump counts this node as absent.
"""

import asyncio
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final

from dynamo.core.datatypes.locks import has_lock_with_slot
from dynamo.core.ids import without_tag
from dynamo.core.objects.generations import Generation
from dynamo.errors import Corrupted
from dynamo.features.dumps.messages import FindSlots, SlotsFound, TrackedLocks, TrackLocks
from dynamo.node.node import Node
from dynamo.node.part import Handlers, IncomingCall, Part, immediate_handler

SESSIONS_MAX: Final = 8
"""A further session replaces the one that has been idle longest, such as that of a killed dump."""

SESSION_BYTES_MAX: Final = 16 * 2**20
LEASE_S: Final = 300.0
REPLY_BYTES: Final = 2**19

_ENTRY_BYTES: Final = 128  # the memory for a key, apart from its name


@dataclass(slots=True)
class _Session:
    """`locked` has the sequence number of each key's latest lock, in ascending order."""

    prefix: bytes
    first_generations: dict[bytes, Generation]
    locked: dict[bytes, int] = field(default_factory=dict)
    size_bytes: int = 0
    expiry: asyncio.TimerHandle | None = None

    def add(self, key: bytes, sequence: int) -> None:
        if self.locked.pop(key, None) is None:
            self.size_bytes += len(key) + _ENTRY_BYTES
        self.locked[key] = sequence

    def forget_until(self, sequence: int) -> None:
        for key in list(takewhile(lambda key: self.locked[key] <= sequence, self.locked)):
            del self.locked[key]
            self.size_bytes -= len(key) + _ENTRY_BYTES

    def oldest_keys(self) -> list[bytes]:
        keys = []
        size_bytes = 0
        for key in self.locked:
            keys.append(key)
            if (size_bytes := size_bytes + len(key) + _ENTRY_BYTES) >= REPLY_BYTES:
                break
        return keys


class LockTracker(Part):
    """Observes the node's commits, but only while it has a session."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._listeners = node.stores.objects.on_stored
        self._sessions: dict[int, _Session] = {}  # the most recently used one is last
        self._sequence = 0

    def handlers(self) -> Handlers:
        return {TrackLocks: immediate_handler(self._track), FindSlots: self._find_slots}

    def close(self) -> None:
        """End all sessions."""
        for number in list(self._sessions):
            self._end(number)

    def _find_slots(self, _request: FindSlots, incoming: IncomingCall) -> None:
        node = self._node
        if not node.stores.rebuild.has_all_data:
            raise Corrupted("some keys may have been lost with the disk")
        node.stores.engine.steps.run_and_respond(
            lambda: SlotsFound(node.lock_resolver.stores_any_slot()), incoming.respond
        )

    def _track(self, request: TrackLocks) -> TrackedLocks:
        hold = self._node.transactions.hold
        if request.holds:
            hold.begin(request.session)
        else:
            hold.end(request.session)
        if request.is_last:
            self._end(request.session)
        elif request.is_first:
            self._begin(request.session, request.prefix)
        if (session := self._renew(request.session)) is None:
            return TrackedLocks(False, [], request.confirmed, [])
        session.forget_until(request.confirmed)
        keys = session.oldest_keys()
        flushed = self._node.view.generations.known.items() - session.first_generations.items()
        sequence = session.locked[keys[-1]] if keys else request.confirmed
        return TrackedLocks(True, keys, sequence, sorted(new[:] for _, new in flushed))

    def _begin(self, number: int, prefix: bytes) -> None:
        self._end(number)
        if len(self._sessions) >= SESSIONS_MAX:
            self._end(next(iter(self._sessions)))
        if not self._sessions:
            self._listeners.append(self._on_stored)
        self._sessions[number] = _Session(prefix, dict(self._node.view.generations.known))

    def _renew(self, number: int) -> _Session | None:
        if (session := self._sessions.pop(number, None)) is not None:
            self._sessions[number] = session
            if session.expiry is not None:
                session.expiry.cancel()
            session.expiry = asyncio.get_running_loop().call_later(LEASE_S, self._end, number)
        return session

    def _end(self, number: int) -> None:
        if (session := self._sessions.pop(number, None)) is not None:
            if session.expiry is not None:
                session.expiry.cancel()
            if not self._sessions:
                self._listeners.remove(self._on_stored)

    def _on_stored(self, key: bytes, state: bytes) -> None:
        if not has_lock_with_slot(state):
            return
        self._sequence += 1
        for number, session in list(self._sessions.items()):
            if without_tag(key).startswith(session.prefix):
                session.add(key, self._sequence)
                if session.size_bytes > SESSION_BYTES_MAX:
                    self._end(number)
