"""Shares the repair switches with real nodes through a memory-mapped file.

All nodes of a cluster map the same file, which has one byte for each switch. A change therefore
reaches them at once, including nodes that are paused, cut off or started later.
"""

import mmap
from pathlib import Path
from typing import Final, Self

from chaos.errors import SettingError
from chaos.faults.switches import SWITCHES, Switches
from dynamo.settings.repair_switches import RepairSwitches
from dynamo.settings.schema import NodeConfig

FILE_NAME: Final = "repair-switches"

_AS_CONFIGURED, _ENABLED, _DISABLED = range(3)
_OFFSETS: Final = {name: offset for offset, name in enumerate(SWITCHES)}


def path_for_node(settings_path: Path) -> Path:
    """The switch file of the cluster that contains this node's settings file."""
    return settings_path.parent.with_name(FILE_NAME)


def write_switches(path: Path, switches: Switches) -> None:
    """Replace all switches. A mechanism that is not listed follows each node's settings.

    Raises:
        SettingError: no node has created the file.
    """
    states = bytearray(len(SWITCHES))
    for name, is_enabled in switches.items():
        states[_OFFSETS[name]] = _ENABLED if is_enabled else _DISABLED
    try:
        with path.open("r+b") as file:
            file.write(states)
    except FileNotFoundError:
        raise SettingError(
            f"cannot switch repair mechanisms because {path} is missing; start the cluster again,"
            " without --node-command"
        ) from None


class MappedSwitches:
    """Replaces a node's `RepairSwitches`, and reads each attribute from the file."""

    delivers_hints_early = RepairSwitches.delivers_hints_early

    def __init__(self, path: Path, *configured: bool) -> None:
        """`configured` are the node's settings, in the order of `SWITCHES`."""
        self._configured = configured
        with path.open("a+b") as file:
            file.truncate(len(SWITCHES))  # fills a new file with `_AS_CONFIGURED`
            self._states = mmap.mmap(file.fileno(), len(SWITCHES), access=mmap.ACCESS_READ)

    @classmethod
    def from_config(cls, path: Path, config: NodeConfig) -> Self:
        """Switches that follow a node's settings unless the file overrides them."""
        return cls(path, *(getattr(config, name) for name in SWITCHES))

    def __getattr__(self, name: str) -> bool:
        if (offset := _OFFSETS.get(name)) is None:
            raise AttributeError(name)
        state = self._states[offset]
        return self._configured[offset] if state == _AS_CONFIGURED else state == _ENABLED
