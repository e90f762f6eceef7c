"""Records the unfinished roll-backs, so that running the same command again continues one.

A roll-back replaces only the values that were written before it began. Without the record, a second
run after an interruption would begin later, and undo the writes that the first run had to keep.

Gossiped facts are never forgotten, so the records reuse a fixed number of facts, called slots. The
body of a slot is the time at which a roll-back began and its ID, or is empty once that has ended.
"""

import hashlib
from collections.abc import Callable
from typing import Final

from dynamo.core.cluster.facts import BACKUP, Fact
from dynamo.core.dumps.contents import RestoreKeysRequest, encode

_NAME_START: Final = BACKUP + b"rolling back/"
_SLOTS: Final = 256
_NUMBER_BYTES: Final = 8


class RollBackRecord:
    """The record of the roll-backs of one dump with one selection of keys."""

    def __init__(
        self, get_fact: Callable[[bytes], Fact | None], request: RestoreKeysRequest
    ) -> None:
        names = request.origin.name, request.origin.born_ms, request.dumped_ms, request.selection_id
        self._id = hashlib.blake2b(encode(names), digest_size=16).digest()
        # The order depends on the ID, so that simultaneous roll-backs prefer different slots.
        slots = [_NAME_START + bytes([(self._id[0] + at) % _SLOTS]) for at in range(_SLOTS)]
        self._slots = [get_fact(name) or Fact(name, b"", b"") for name in slots]
        self._own = [slot for slot in self._slots if slot.body[_NUMBER_BYTES:] == self._id]

    @property
    def began_ms(self) -> int | None:
        """When the unfinished roll-back began, or None if there is none."""
        return min((int.from_bytes(slot.body[:_NUMBER_BYTES]) for slot in self._own), default=None)

    def beginning_fact(self, began_ms: int) -> Fact:
        """The fact that records a new roll-back in a free slot, or else in the oldest one."""
        slot = min(self._slots, key=lambda one: one.body)
        return _next_version(slot, began_ms.to_bytes(_NUMBER_BYTES) + self._id)

    def ending_facts(self) -> list[Fact]:
        """The facts that record the end of the roll-back."""
        return [_next_version(slot, b"") for slot in self._own]


def _next_version(slot: Fact, body: bytes) -> Fact:
    number = int.from_bytes(slot.version[:_NUMBER_BYTES]) + 1
    return Fact(slot.name, number.to_bytes(_NUMBER_BYTES), body)
