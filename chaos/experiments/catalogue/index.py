"""All experiments, by name and number; and the sets that are run together."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from chaos.clusters.host.packages import missing
from chaos.errors import SettingError
from chaos.experiments.catalogue.baseline import Baseline
from chaos.experiments.catalogue.cart import CartSplit
from chaos.experiments.catalogue.contention import Contention
from chaos.experiments.catalogue.datatypes import DataTypes
from chaos.experiments.catalogue.deletes import Deletes
from chaos.experiments.catalogue.expiry import Expiry
from chaos.experiments.catalogue.flapping import Flapping
from chaos.experiments.catalogue.frozen_node import FrozenNode
from chaos.experiments.catalogue.half_split import HalfSplit
from chaos.experiments.catalogue.heal_storm import HealStorm
from chaos.experiments.catalogue.hinted_handoff import HintedHandoff
from chaos.experiments.catalogue.isolate_one import IsolateOne
from chaos.experiments.catalogue.kill_storm import KillStorm
from chaos.experiments.catalogue.leader import Leader
from chaos.experiments.catalogue.linearizable import OneOrder
from chaos.experiments.catalogue.lost_disk import LostDisk
from chaos.experiments.catalogue.lost_zone import LostZone
from chaos.experiments.catalogue.many_keys import ManyKeys
from chaos.experiments.catalogue.matrix import Matrix
from chaos.experiments.catalogue.members import GrowthInSplit, ReplacedNode, StalledMove
from chaos.experiments.catalogue.no_global_majority import NoGlobalMajority
from chaos.experiments.catalogue.one_way import OneWay
from chaos.experiments.catalogue.partial import Partial
from chaos.experiments.catalogue.quorum_is_not_atomic import QuorumIsNotAtomic
from chaos.experiments.catalogue.read_repair import ReadRepair
from chaos.experiments.catalogue.redis_split import RedisSplit
from chaos.experiments.catalogue.regions import TwoRegions
from chaos.experiments.catalogue.removed_node import RemovedNode
from chaos.experiments.catalogue.siblings_or_clocks import SiblingsOrClocks
from chaos.experiments.catalogue.sick_node import SickNode
from chaos.experiments.catalogue.slow_replica import SlowReplica
from chaos.experiments.catalogue.small_disks import SmallDisks
from chaos.experiments.catalogue.soak import Soak
from chaos.experiments.catalogue.storage import BadDisks, LostMemory, PowerCut, TimedKills
from chaos.experiments.catalogue.token_bucket import TokenBucketCalls
from chaos.experiments.catalogue.torn_streams import TornStreams
from chaos.experiments.catalogue.wrong_clock import WrongClock
from chaos.experiments.experiment import Experiment
from chaos.faults.links import CutKind


def _with_numpy() -> tuple[Experiment, ...]:
    """The experiments that need numpy, if it is installed. The rest can be simulated without it."""
    if "numpy" in missing():
        return ()
    from chaos.experiments.catalogue.pbs import Pbs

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
