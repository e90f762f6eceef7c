"""Fault schedules, which define when faults begin and end in experiments and `exec`."""

import enum
from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass, replace
from typing import Final

from chaos.errors import SettingError
from chaos.faults.fault import Fault

STUTTER_PERIOD_S: Final = 1.3

START_S_MAX: Final = 600
"""The latest time at which a user's fault may begin."""


class KillTrigger(enum.StrEnum):
    """The event that a kill waits for. The value is its wording in the legends of charts."""

    ANY = ""
    ACKNOWLEDGEMENT = " right after an acknowledgement"
    CHECKPOINT = " during a checkpoint"
    """Kill during a checkpoint. The load stops until the restart, which makes the node move its
    write-ahead log into the store."""


@dataclass(frozen=True, slots=True)
class ScheduledFault:
    """A fault with its start and duration. Faults with the same times begin and end together.

    Attributes:
        at_s: when it begins, counted from the start of the schedule.
        after_detection: `lasts_s` counts from when the nodes have noticed the fault.
        is_permanent: the fault never ends, so its nodes must be replaced by a membership change.
    """

    fault: Fault
    lasts_s: float
    _: KW_ONLY
    at_s: float = 0.0
    after_detection: bool = False
    trigger: KillTrigger = KillTrigger.ANY
    is_permanent: bool = False

    @property
    def until_s(self) -> float:
        """The planned end."""
        return self.at_s + self.lasts_s

    def list_occurrences(self, times: int) -> list["ScheduledFault"]:
        """The first `times` occurrences of a repeating fault, or else just this fault.

        Raises:
            SettingError: the last occurrence would begin too late.
        """
        if (every_s := self.fault.every_s) is None:
            return [self]
        starts_s = [round(self.at_s + number * every_s, 6) for number in range(times)]
        if starts_s[-1] > START_S_MAX:
            raise SettingError(
                f"the last of {times} occurrences would begin at {starts_s[-1]:g} s, but the limit"
                f" is {START_S_MAX} s; reduce times or every_s"
            )
        return [replace(self, fault=self.fault.occurrence, at_s=at_s) for at_s in starts_s]


def schedule_after_detection(fault: Fault, lasts_s: float = 6.0) -> ScheduledFault:
    """A fault that lasts `lasts_s` from when every node has noticed it."""
    return ScheduledFault(fault, lasts_s, after_detection=True)


def schedule_short_pauses(nodes: Sequence[str], at_s: float = 0.0) -> tuple[ScheduledFault, ...]:
    """Pause each node in turn, for longer than a replica's timeout but less than a client's."""
    return tuple(
        ScheduledFault(Fault.of("pause", node), 0.7, at_s=at_s + turn * STUTTER_PERIOD_S)
        for turn, node in enumerate(nodes)
    )
