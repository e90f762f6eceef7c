"""What a trial can break, as plain data; `Stage.broken` does it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from chaos.model.links import CutKind, Link, Toxic, Way


@dataclass(frozen=True, slots=True, kw_only=True)
class Cut:
    """No bytes pass on these ways; `said` is for legends."""

    ways: frozenset[Way]
    kind: CutKind
    said: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Disturbed:
    """Something is wrong with what links carry; see `Stage.toxic`."""

    kind: str
    toxics: Mapping[Link, Sequence[Toxic]]
    said: str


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


@dataclass(frozen=True, slots=True, kw_only=True)
class Lost:
    """A machine is lost for good, with its disk. The trial's `change` has to replace it."""

    node: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Paused:
    """A node stands still."""

    node: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ClockOff:
    """A node's clock is wrong."""

    node: str
    offset_s: float


FaultPlan = Cut | Disturbed | Killed | Lost | Paused | ClockOff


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
        """When it is over, if nothing delays it."""
        return self.at_s + self.lasts_s


def known(fault: FaultPlan, lasts_s: float = 6.0) -> Scheduled:
    """A fault that lasts so long once every node knows whom it reaches."""
    return Scheduled(fault=fault, lasts_s=lasts_s, once_known=True)
