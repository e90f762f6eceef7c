"""Keeps releases that do not support the cluster's feature level from opening a node's data."""

from dataclasses import dataclass
from typing import Protocol

from dynamo.core.cluster.levels import LEVEL_MIN


class FeatureLevelLock(Protocol):
    """The feature level of a node's data. On disk it is the data directory's format version."""

    @property
    def level(self) -> int:
        """The lowest feature level that a release must support to open the data."""

    def raise_level(self, level: int) -> None:
        """Lock out releases below this feature level; it is durable when this returns.

        Raises:
            StorageError: it could not be written.
        """


@dataclass
class MemoryFeatureLevelLock:
    """A `FeatureLevelLock` for simulated disks."""

    level: int = LEVEL_MIN

    def raise_level(self, level: int) -> None:
        self.level = level
