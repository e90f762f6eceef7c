"""All experiments, by name and number; and the sets that are run together."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from chaos.errors import SettingError
from chaos.experiments.baseline import Baseline
from chaos.experiments.cart import CartSplit
from chaos.experiments.contention import Contention
from chaos.experiments.datatypes import DataTypes
from chaos.experiments.deletes import Deletes
from chaos.experiments.experiment import Experiment
from chaos.experiments.expiry import Expiry
from chaos.experiments.flapping import Flapping
from chaos.experiments.frozen_node import FrozenNode
from chaos.experiments.half_split import HalfSplit
from chaos.experiments.heal_storm import HealStorm
from chaos.experiments.hinted_handoff import HintedHandoff
from chaos.experiments.isolate_one import IsolateOne
from chaos.experiments.kill_storm import KillStorm
from chaos.experiments.leader import Leader
from chaos.experiments.linearizable import OneOrder
from chaos.experiments.lost_disk import LostDisk
from chaos.experiments.lost_zone import LostZone
from chaos.experiments.many_keys import ManyKeys
from chaos.experiments.matrix import Matrix
from chaos.experiments.members import GrowthInSplit, ReplacedNode, StalledMove
from chaos.experiments.no_global_majority import NoGlobalMajority
from chaos.experiments.one_way import OneWay
from chaos.experiments.partial import Partial
from chaos.experiments.quorum_is_not_atomic import QuorumIsNotAtomic
from chaos.experiments.read_repair import ReadRepair
from chaos.experiments.redis_split import RedisSplit
from chaos.experiments.regions import TwoRegions
from chaos.experiments.removed_node import RemovedNode
from chaos.experiments.siblings_or_clocks import SiblingsOrClocks
from chaos.experiments.sick_node import SickNode
from chaos.experiments.slow_replica import SlowReplica
from chaos.experiments.small_disks import SmallDisks
from chaos.experiments.soak import Soak
from chaos.experiments.storage import BadDisks, LostMemory, PowerCut, TimedKills
from chaos.experiments.token_bucket import TokenBucketCalls
from chaos.experiments.torn_streams import TornStreams
from chaos.experiments.wrong_clock import WrongClock
from chaos.host.packages import missing
from chaos.model.links import CutKind


def _with_numpy() -> tuple[Experiment, ...]:
    """The experiments that need numpy, if it is installed. The rest can be simulated without it."""
    if "numpy" in missing():
        return ()
    from chaos.experiments.pbs import Pbs

    return (Pbs(),)


EXPERIMENTS: Final[tuple[Experiment, ...]] = (
    Baseline(),
    HalfSplit(),
    IsolateOne(),
    NoGlobalMajority(),
    OneWay(),
    Partial(),
    SiblingsOrClocks(),
    CartSplit(),
    WrongClock(),
    HintedHandoff(),
    LostDisk(),
    Deletes(),
    LostMemory(),
    FrozenNode(),
    KillStorm(),
    PowerCut(),
    RemovedNode(),
    *_with_numpy(),
    QuorumIsNotAtomic(),
    SlowReplica(),
    Flapping(),
    TornStreams(),
    HealStorm(),
    Soak(),
    ReadRepair(),
    GrowthInSplit(),
    ReplacedNode(),
    Expiry(),
    DataTypes(),
    RedisSplit(),
    TimedKills(),
    BadDisks(),
    StalledMove(),
    ManyKeys(),
    LostZone(),
    Leader(),
    TwoRegions(),
    Contention(),
    SmallDisks(),
    OneOrder(),
    TokenBucketCalls(),
    SickNode(),
    Matrix(),
)

ALL_CUTS: Final = tuple(str(kind) for kind in CutKind)


class ExperimentSet(NamedTuple):
    """Experiments that are run together.

    Attributes:
        ids: their numbers.
        cuts: how links are cut if nobody says otherwise.
    """

    ids: tuple[str, ...]
    cuts: tuple[str, ...] = ALL_CUTS


SETS: Final[dict[str, ExperimentSet]] = {
    "quick": ExperimentSet(("E0", "E1", "E6", "E10", "E12", "E19"), (CutKind.DROP.value,)),
}


def named(name: str) -> Sequence[Experiment]:
    """The experiments that a name, number or set stands for.

    Raises:
        SettingError: there is none; the text lists what there is.
    """
    wanted = SETS[name].ids if name in SETS else (name,)
    found = [e for one in wanted for e in EXPERIMENTS if one.lower() in (e.name, e.id.lower())]
    if len(found) < len(wanted):
        known = " ".join([*SETS, *(experiment.name for experiment in EXPERIMENTS)])
        raise SettingError(f"there is no experiment {name!r}; there are: {known}")
    return found
