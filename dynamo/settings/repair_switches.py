"""The only settings that can change while a node runs: which repair mechanisms are enabled.

The chaos lab changes them, so a node must read a switch at each use. A switch only postpones
repairs: hints are still stored, and a node that lost its disk is still rebuilt.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Self

from dynamo.settings.schema import NodeConfig


@dataclass(slots=True)
class RepairSwitches:
    """Whether each repair mechanism is enabled now."""

    hinted_handoff: bool
    read_repair: bool
    anti_entropy: bool
    hints_before_reads: bool = True

    @property
    def delivers_hints_early(self) -> bool:
        """Whether a read has its key's hints delivered first, which is a form of handoff."""
        return self.hinted_handoff and self.hints_before_reads

    @classmethod
    def from_config(cls, config: NodeConfig) -> Self:
        """The switches that a node's settings select."""
        return cls(
            config.hinted_handoff,
            config.read_repair,
            config.anti_entropy,
            config.hints_before_reads,
        )


SwitchFactory = Callable[[NodeConfig], RepairSwitches]
"""Creates a node's switches from its settings. A launcher passes its own to control them."""
