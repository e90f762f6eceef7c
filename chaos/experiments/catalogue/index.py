"""All experiments by name and number, and the sets of experiments that are run together."""

import tomllib
from collections.abc import Sequence
from typing import Final, NamedTuple

from chaos.clusters.local.packages import missing_packages, require_packages
from chaos.errors import SettingError
from chaos.experiments.catalogue.after_healing import AfterHealing
from chaos.experiments.catalogue.bank import Bank
from chaos.experiments.catalogue.baseline import Baseline
from chaos.experiments.catalogue.cap import CapTradeOff
from chaos.experiments.catalogue.cart import CartSplit
from chaos.experiments.catalogue.deletes import DeletesExperiment
from chaos.experiments.catalogue.expiry import ExpiryExperiment
from chaos.experiments.catalogue.flapping import FlappingNetwork
from chaos.experiments.catalogue.frozen_node import FrozenNode
from chaos.experiments.catalogue.heal_storm import HealStorm
from chaos.experiments.catalogue.hinted_handoff import HintedHandoff
from chaos.experiments.catalogue.isolate_one import IsolateOne
from chaos.experiments.catalogue.kill_storm import KillStorm
from chaos.experiments.catalogue.leader import LeaderComparison
from chaos.experiments.catalogue.linearizable import LinearizableExperiment
from chaos.experiments.catalogue.lost_disk import LostDisk
from chaos.experiments.catalogue.lost_memory import LostMemory
from chaos.experiments.catalogue.lost_zone import LostZone
from chaos.experiments.catalogue.matrix import Matrix
from chaos.experiments.catalogue.no_global_majority import NoGlobalMajority
from chaos.experiments.catalogue.one_way import OneWay
from chaos.experiments.catalogue.partial import PartialSplit
from chaos.experiments.catalogue.quorum_is_not_atomic import QuorumIsNotAtomic
from chaos.experiments.catalogue.read_repair import ReadRepair
from chaos.experiments.catalogue.regions import TwoRegions
from chaos.experiments.catalogue.removed_node import RemovedNode
from chaos.experiments.catalogue.replaced_node import ReplacedNode
from chaos.experiments.catalogue.siblings_or_clocks import SiblingsOrClocks
from chaos.experiments.catalogue.sick_node import SickNode
from chaos.experiments.catalogue.sla import Sla
from chaos.experiments.catalogue.slow_replica import SlowReplica
from chaos.experiments.catalogue.small_disks import SmallDisks
from chaos.experiments.catalogue.soak import Soak
from chaos.experiments.catalogue.token_bucket import TokenBucketCalls
from chaos.experiments.catalogue.torn_streams import TornStreams
from chaos.experiments.catalogue.wrong_clock import WrongClock
from chaos.experiments.experiment import Experiment
from chaos.experiments.file_format import validate_file
from chaos.experiments.file_reader import built_in_files
from chaos.experiments.from_file import build_experiment
from chaos.faults.links import CutKind

NUMPY_EXPERIMENTS: Final = {"E18": "pbs"}
"""The experiments, by ID, that `EXPERIMENTS` contains only if numpy is installed."""


def _with_numpy() -> tuple[Experiment, ...]:
    """The experiments that need numpy, if it is installed."""
    if "numpy" in missing_packages():
        return ()
    from chaos.experiments.catalogue.pbs import StalenessPrediction

    return (StalenessPrediction(),)


def _from_file(number: str, name: str) -> Experiment:
    """Load a built-in experiment from its TOML file, which has the format that users write."""
    text = built_in_files()[name].read_text(encoding="utf-8")
    return build_experiment(validate_file(tomllib.loads(text)), name=name, number=number)


EXPERIMENTS: Final[tuple[Experiment, ...]] = (
    Baseline(),
    _from_file("E1", "half-split"),
    IsolateOne(),
    NoGlobalMajority(),
    OneWay(),
    PartialSplit(),
    SiblingsOrClocks(),
    CartSplit(),
    WrongClock(),
    HintedHandoff(),
    LostDisk(),
    DeletesExperiment(),
    LostMemory(),
    FrozenNode(),
    KillStorm(),
    _from_file("E16", "power-cut"),
    RemovedNode(),
    *_with_numpy(),
    QuorumIsNotAtomic(),
    SlowReplica(),
    FlappingNetwork(),
    TornStreams(),
    HealStorm(),
    Soak(),
    ReadRepair(),
    _from_file("E29", "growth-in-split"),
    ReplacedNode(),
    ExpiryExperiment(),
    _from_file("E32", "data-types"),
    _from_file("E33", "redis-split"),
    _from_file("E34", "timed-kills"),
    _from_file("E35", "bad-disks"),
    _from_file("E36", "stalled-move"),
    _from_file("E37", "many-keys"),
    LostZone(),
    LeaderComparison(),
    TwoRegions(),
    _from_file("E42", "contention"),
    SmallDisks(),
    LinearizableExperiment(),
    TokenBucketCalls(),
    SickNode(),
    _from_file("E47", "consistent"),
    Sla(),
    CapTradeOff(),
    AfterHealing(),
    _from_file("E51", "transactions"),
    Bank(),
    _from_file("E53", "far-replica"),
    Matrix(),
)

LESSONS: Final = {
    "cap": "During a partition, a setting gives up either availability or consistency",
    "far-replica": "Even without failures, fresh reads cost latency",
    "half-split": "A quorum counts a key's replicas, not the cluster's nodes",
    "quorum-is-not-atomic": "R + W > N does not make reads and writes linearizable",
    "cart": "Siblings keep every concurrent write, but a removed item can reappear",
    "wrong-clock": "Last write wins loses writes when a clock is wrong",
    "data-types": "Counters and sets merge without the client's help",
    "bank": "Only transactions keep an invariant across keys",
    "hinted-handoff": "Stand-ins keep writes for a replica that is down",
    "after-healing": "Reads can stay stale after a partition has healed",
    "power-cut": "An acknowledged write is on disk",
}
"""The experiments to begin with, and what each teaches. The others guard against regressions."""

ALL_CUTS: Final = tuple(str(kind) for kind in CutKind)


class ExperimentSet(NamedTuple):
    """Experiments that are run together.

    Attributes:
        ids: their numbers.
        cuts: the default ways to cut links.
    """

    ids: tuple[str, ...]
    cuts: tuple[str, ...] = ALL_CUTS


SETS: Final[dict[str, ExperimentSet]] = {
    "quick": ExperimentSet(("E0", "E1", "E6", "E10", "E12", "E19"), (CutKind.DROP.value,)),
}


def find_experiments(name: str) -> Sequence[Experiment]:
    """The experiments that a name, number or set stands for.

    Raises:
        SettingError: nothing matches, or the experiment needs a package that is not installed.
    """
    if name.upper() in NUMPY_EXPERIMENTS or name.lower() in NUMPY_EXPERIMENTS.values():
        require_packages(name, "numpy")
    wanted = SETS[name].ids if name in SETS else (name,)
    found = [e for name in wanted for e in EXPERIMENTS if name.lower() in (e.name, e.id.lower())]
    if len(found) < len(wanted):
        known = " ".join([*SETS, *(experiment.name for experiment in EXPERIMENTS)])
        raise SettingError(f"unknown experiment {name!r}; available experiments: {known}")
    return found
