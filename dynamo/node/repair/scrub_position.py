"""The scrubber's position, stored so that a frequently restarted node checks all partitions."""

from contextlib import suppress
from typing import Final

from dynamo.errors import Corrupted, Overloaded
from dynamo.storage.engine import Engine, PutRow
from dynamo.storage.tables import Table

_META_KEY: Final = b"scrub position"


class ScrubPosition:
    """The next partition to scrub. Any value is safe, so the record needs no checksum."""

    def __init__(self, engine: Engine) -> None:
        self.partition = 0
        self._engine = engine
        with suppress(Corrupted):
            self.partition = int.from_bytes(engine.get(Table.META, _META_KEY) or b"")

    def move_to(self, partition: int) -> None:
        """Set the position. If it cannot be stored, a restart only repeats some work."""
        self.partition = partition
        row = PutRow(Table.META, _META_KEY, partition.to_bytes(4))
        with suppress(Overloaded):
            self._engine.commit([row], lambda _error: None)
