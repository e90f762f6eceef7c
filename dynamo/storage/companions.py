"""The port for tables that follow the objects, such as the index of the hash trees."""

from collections.abc import Callable, Sequence
from typing import Final, Protocol

import msgspec

from dynamo.storage.engine import Operation

UNREAD: Final = b"unread"
"""Instead of the state of an object that is removed without being read."""


class ObjectChange(msgspec.Struct, gc=False):
    """The change of one object.

    Attributes:
        storage_key: of its record (`records.py`).
        key: encoded.
        before: the encoded state until now; b"" if there is none, or `UNREAD`.
        after: the encoded state from now on; b"" if there is none.
        unread_digest: that of the state until now, if it is `UNREAD`.
    """

    storage_key: bytes
    key: bytes
    before: bytes
    after: bytes
    unread_digest: int = 0


class Companion(Protocol):
    """A table whose changes are stored in the same batch as those of the objects."""

    def along(self, changes: Sequence[ObjectChange], batch: list[Operation]) -> Callable[[], None]:
        """Add to the batch what has to be stored with these changes of different keys.

        The batch may be refused, so nothing else may follow yet. The result is called at once if
        the batch is on its way to the disk.
        """
        ...

    def remembers(self, key: bytes) -> bool:
        """Whether there must be an object of this key. Asked when none is found."""
        ...

    def in_doubt(self, storage_key: bytes) -> None:
        """A commit failed or a record is lost: what this table says of the storage key may be
        wrong.
        """
        ...
