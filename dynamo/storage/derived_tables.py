"""The interface of tables that are updated with the objects, such as the hash trees' index."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from dynamo.storage.engine import OnCommit, Operation

UNREAD: Final = b"unread"
"""A placeholder for the state of an object that is removed without being read."""


class ObjectChange(msgspec.Struct, gc=False):
    """The change of one object.

    Attributes:
        storage_key: the storage key of the object's record (`records.py`).
        key: the encoded key.
        before: the encoded state until now; b"" if there is none, or `UNREAD`. If
            `is_collected`, it may be only the summary (`core/objects/summaries.py`).
        after: the encoded state from now on; b"" if there is none.
        before_digest: the digest of the old state, or 0. Required if `before` is `UNREAD`.
        is_collected: this is garbage collection: the old state is a durable tombstone or expired
            value, and all its replicas remove it.
        is_plain: the new state is small, and it and the old one, if any, are plain values of the
            same kind (`codec.plain_kind_of`). So most derived tables need not decode them.
    """

    storage_key: bytes
    key: bytes
    before: bytes
    after: bytes
    before_digest: int = 0
    is_collected: bool = False
    is_plain: bool = False


OnQueued = Callable[[], OnCommit | None] | None


class DerivedTable(ABC):
    """A table whose changes are stored in the same batch as those of the objects.

    Attributes:
        follows_plain_changes: unless this is set, a batch of only plain changes skips the table.
    """

    follows_plain_changes = False

    @abstractmethod
    def add_derived_operations(
        self, changes: Sequence[ObjectChange], batch: list[Operation]
    ) -> OnQueued:
        """Append this table's operations to the batch. `changes` has one change for each key.

        The engine may refuse the batch, so this must have no other effect. It may return a
        callback, which runs as soon as the batch is queued. That callback may return a second one,
        which runs when the commit has ended, before the callbacks of the writers.
        """

    def mark_suspect(self, storage_key: bytes) -> None:  # noqa: B027
        """Note that this key's entry may be wrong, because a commit failed or a record is lost."""
