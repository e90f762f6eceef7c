"""What a trial can break, as plain data; `Stage.broken` does it."""

import enum
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from chaos.faults.links import CutKind, Direction, Link, Toxic

STUTTER_PERIOD_S = 1.3


@dataclass(frozen=True, slots=True, kw_only=True)
class Cut:
    """No bytes pass on these ways; `said` is for legends."""

    ways: frozenset[Direction]
    kind: CutKind
    said: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Disturbed:
    """Links delay, throttle, tear or reset their connections; see `Stage.toxic`."""

    kind: str
    toxics: Mapping[Link, Sequence[Toxic]]
    said: str


class Moment(enum.StrEnum):
    """What a kill waits for; the value is for legends."""

    ANY = ""
    ACKNOWLEDGEMENT = " right after an acknowledgement"
    CHECKPOINT = " while writing its store's file"
    """The load pauses until the restart. That makes a node move its log into the store."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Killed:
    """Nodes die at once and start again.

    Attributes:
        wiped: the first of them starts with an empty disk.
        power_cut: their disks lose what was not synced; needs `TrialPlan.power_may_fail`.
    """

    nodes: tuple[str, ...]
    wiped: bool = False
    power_cut: bool = False
    moment: Moment = Moment.ANY


@dataclass(frozen=True, slots=True, kw_only=True)
class Lost:
    """A machine is lost for good, with its disk. The trial's `change` has to replace it."""

    node: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Paused:
    """A node's process is paused."""

    node: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockOff:
    """A node's clock is wrong."""

    node: str
    offset_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskFull:
    """The disks of these nodes refuse writes. Linux only."""

    nodes: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class OldDisk:
    """At the end, a node is started on a snapshot from the beginning, and then on an empty disk."""

    node: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Idle:
    """The load pauses. It is scheduled like a fault, and recorded as the mark `idle`."""


FaultPlan = Cut | Disturbed | Killed | Lost | Paused | ClockOff | DiskFull | OldDisk | Idle


@dataclass(frozen=True, slots=True, kw_only=True)
class Scheduled:
    """A fault and its time.

    Attributes:
        lasts_s: how long it is to last.
        at_s: when it begins, after the calm.
        once_known: its time counts from when every node knows whom it reaches.
    """

    fault: FaultPlan
    lasts_s: float
    at_s: float = 0.0
    once_known: bool = False

    @property
    def until_s(self) -> float:
        """The planned end."""
        return self.at_s + self.lasts_s


def known(fault: FaultPlan, lasts_s: float = 6.0) -> Scheduled:
    """A fault that lasts so long once every node knows whom it reaches."""
    return Scheduled(fault=fault, lasts_s=lasts_s, once_known=True)


def stutter(nodes: Sequence[str], at_s: float = 0.0) -> tuple[Scheduled, ...]:
    """Pauses in turn: longer than a replica may take, and shorter than a client waits."""
    return tuple(
        Scheduled(fault=Paused(node=node), lasts_s=0.7, at_s=at_s + turn * STUTTER_PERIOD_S)
        for turn, node in enumerate(nodes)
    )
