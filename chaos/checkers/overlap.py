"""Where R + W is above N, no read misses what was acknowledged before it began.

Every quorum of readers then has a node in common with every quorum of writers (Dynamo 4.5), if only
primaries count. Two things make an honest store break it, and what they concern is left out: a node
that returns without its disk lacks copies, and a wrong clock lets the later of two writes lose.
"""

from typing import Final

from chaos.checkers.staleness import read_checks
from chaos.checkers.support.messages import Breach, counted, ruled, told
from chaos.model.findings import RuleOutcome
from chaos.model.modes import Conflicts
from chaos.model.recording import Trial

RULE: Final = "where R + W is above N, no read misses what was acknowledged before"


def overlapping(trial: Trial) -> frozenset[str]:
    """Names of the modes whose quorums have a node in common."""
    has_wrong_clock = any(fault.kind == "clock" for fault in trial.head.faults)
    return frozenset(
        mode.name
        for mode in trial.head.modes
        if mode.overlaps and (mode.conflicts is Conflicts.SIBLINGS or not has_wrong_clock)
    )


def check(trial: Trial) -> RuleOutcome:
    """Hold each read in such a mode against what was acknowledged."""
    modes = overlapping(trial)
    own = [operation for operation in trial.operations if operation.mode in modes]
    last = trial.samples[-1].states if trial.samples else {}
    gone = {node for node, state in last.items() if state == "stopped"}
    wipes = [fault for fault in trial.head.faults if fault.kind == "wipe"]
    lost_s = [fault.began.from_s for fault in wipes if not gone.issuperset(fault.targets)]
    until_s = min(lost_s, default=float("inf"))
    seen = [one for one in read_checks(own, trial.head.modes) if one.at_s < until_s]
    operations = {operation.index: operation for operation in own}
    return ruled(
        RULE,
        trial,
        is_safety=True,
        kept=f"{counted(len(seen), 'read')} missed nothing that was acknowledged before",
        broken=f"of {counted(len(seen), 'read')} missed what was acknowledged before",
        breaches=[
            Breach(
                f"{told(operations[one.operation])} in mode {one.mode} missed"
                f" {told(operations[one.missed[0]])}, acknowledged {1000 * one.behind_s:.0f} ms"
                " before",
                (one.missed[0], one.operation),
            )
            for one in seen
            if one.is_stale
        ],
    )
