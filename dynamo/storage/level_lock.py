"""Keeps releases that do not support the cluster's level from opening a node's data."""

from dataclasses import dataclass
from typing import Protocol


class LevelLock(Protocol):
    """The level that a node's data may have. On disk it is the format of the data directory."""

    @property
    def level(self) -> int:
        """The lowest level that a program must know to open the data."""

    def raise_level(self, level: int) -> None:
        """Lock out older programs; it is durable when this returns.

        Raises:
            StorageError: it could not be written.
        """


@dataclass
class MemoryLevelLock:
    """A `LevelLock` for simulated disks."""

    level: int = 1

    def raise_level(self, level: int) -> None:
        self.level = level
