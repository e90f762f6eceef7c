"""Checks that strict quorum reads with R + W > N miss no write acknowledged before they began.

Every read quorum then shares a node with every write quorum (Dynamo 4.5), and the same holds with
PR + PW > N. Two cases are excluded, because even a correct store fails them: reads after a node has
returned without its disk, and last-write-wins modes while a clock is wrong.
"""

from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.rules.staleness import check_reads_for_staleness, staleness_by_mode

RULE: Final = Rule(
    "with strict quorums and R + W > N, no read misses an acknowledged write",
    "read",
    is_safety=True,
)


def intersecting_modes(trial: Trial) -> frozenset[str]:
    """The names of the modes in which every read quorum overlaps every write quorum.

    If a clock was wrong in the trial, only the modes that keep siblings are included.
    """
    has_wrong_clock = any(fault.kind == "clock" for fault in trial.head.faults)
    return frozenset(
        mode.name
        for mode in trial.head.modes
        if mode.has_overlapping_quorums
        and (mode.conflicts is Conflicts.SIBLINGS or not has_wrong_clock)
    )


def check(trial: Trial) -> RuleOutcome:
    """Check that no read with overlapping quorums missed a write acknowledged before it began."""
    modes = intersecting_modes(trial)
    own = [operation for operation in trial.operations if operation.mode in modes]
    last = trial.samples[-1].states if trial.samples else {}
    gone = {node for node, state in last.items() if state == "stopped"}
    wipes = [fault for fault in trial.head.faults if fault.kind == "wipe"]
    lost_s = [fault.began.from_s for fault in wipes if not gone.issuperset(fault.targets)]
    until_s = min(lost_s, default=float("inf"))
    seen = [
        staleness
        for staleness in check_reads_for_staleness(own, trial.head.modes)
        if staleness.at_s < until_s
    ]
    operations = {operation.index: operation for operation in own}
    numbers = {f"with {mode}": found.reads for mode, found in staleness_by_mode(seen).items()}
    breaches = [
        Breach(
            f"{read.label} ({staleness.mode}) returned {read.status}"
            f" without write #{staleness.missed[0]},"
            f" which was acknowledged {1000 * staleness.behind_s:.0f} ms earlier",
            (staleness.missed[0], staleness.operation),
        )
        for staleness in seen
        if staleness.is_stale
        for read in [operations[staleness.operation]]
    ]
    remark = f"checked only until a disk was lost at {until_s:.1f} s" if lost_s else ""
    return RULE.judge(trial, len(seen), numbers, breaches=breaches, remark=remark)
