"""A run of one or more trials, around what an experiment is to conclude from."""

from collections.abc import Iterable
from dataclasses import dataclass, field

import msgspec

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import (
    Action,
    KeyPlacement,
    Operation,
    Recording,
    RequestOutcome,
    RunMetadata,
    Trial,
)
from chaos.faults.links import split
from tests.unit.chaos.checkers.histories import NODES, HistoryBuilder, fault, marks


def recording(*trials: Trial, experiment: str = "made-up") -> Recording:
    run = RunMetadata(
        experiment=experiment,
        seed=7,
        command=f"python -m chaos run {experiment} --seed 7",
        started_at="2026-11-20T17:00:00+0000",
        versions={"dynamo": "0.1.0"},
        trials=tuple(trial.name for trial in trials),
    )
    return Recording(run=run, trials=trials)


def named(trial: Trial, name: str) -> Trial:
    """The same trial under another name."""
    return msgspec.structs.replace(trial, head=msgspec.structs.replace(trial.head, name=name))


@dataclass(kw_only=True)
class Cut:
    """A trial whose nodes are cut in two from 10 to 20 s, which all know from 12 s on.

    Attributes:
        mode: of all requests.
        primaries: of every key.
    """

    mode: ConsistencyMode
    sides: dict[str, tuple[str, ...]] = field(
        default_factory=lambda: {"A": NODES[:2], "B": NODES[2:]}
    )
    primaries: tuple[str, ...] = NODES[:3]
    operations: list[Operation] = field(default_factory=list)

    def asks(
        self,
        side: str,
        action: Action,
        at_s: Iterable[float],
        *,
        answered: bool = True,
        error: str | None = None,
        key: str = "k",
        took_s: float = 0.01,
    ) -> None:
        """A request at each of these moments, of the first node of a side."""
        for moment_s in at_s:
            self.operations.append(
                Operation(
                    index=len(self.operations),
                    workload="made up",
                    mode=self.mode.name,
                    client=side.lower(),
                    side=side,
                    node=self.sides.get(side, NODES)[0],
                    action=action,
                    bucket="b",
                    key=key,
                    intended_s=moment_s,
                    invoked_s=moment_s,
                    returned_s=moment_s + took_s,
                    outcome=RequestOutcome.OK if answered else RequestOutcome.INFO,
                    error=error if error or answered else "no quorum",
                )
            )

    def trial(self, name: str = "drop") -> Trial:
        stand_ins = tuple(node for node in NODES if node not in self.primaries)
        head: dict[str, object] = {
            "name": name,
            "sides": self.sides,
            "modes": (self.mode,),
            "cut": "drop",
            "faults": (fault("cut", 10.0, 20.0, *map(str, split(list(self.sides.values())))),),
            "marks": marks(broken=10.0, settled=12.0, healed=20.0),
            "placements": (
                KeyPlacement(bucket="b", key="k", primaries=self.primaries, stand_ins=stand_ins),
            ),
        }
        return HistoryBuilder(operations=self.operations, head=head).trial()
