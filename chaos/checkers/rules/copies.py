"""Checks how many nodes store a key, using the `KeyHolders` records of write-once keys.

A node that does not respond, or has lost a disk, counts as having the key, to avoid false alarms.
"""

from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import KeyHolders, Trial
from chaos.checkers.support.messages import join_words, key_path
from chaos.checkers.support.missed_writes import acknowledged_writes

WRITES_ARE_ON_W_NODES: Final = Rule(
    "every acknowledged write is stored on W nodes",
    "sampled write",
    is_safety=True,
    statement="every sampled acknowledged write is stored on W nodes",
)
REBALANCING_KEEPS_REPLICAS: Final = Rule(
    "rebalancing never reduces a key's replica count",
    "key",
    is_safety=True,
    statement="rebalancing never reduces a sampled key's replica count",
)


def check_w_copies(trial: Trial) -> RuleOutcome:
    """Check that each key was on W nodes when its copies were first counted. Hints count."""
    modes = {mode.name: mode for mode in trial.head.modes}
    writes = {write.bucket_and_key: write for write in acknowledged_writes(trial.operations)}
    first = {copies.bucket_and_key: copies for copies in reversed(trial.copies)}
    breaches = [
        Breach(f"{write.label} was acknowledged with W={w}, but {_found(copies)}", (write.index,))
        for copies in sorted(first.values(), key=lambda copies: copies.from_s)
        for write in [writes[copies.bucket_and_key]]
        if _most(copies, trial) < (w := modes[write.mode].w)
    ]
    return WRITES_ARE_ON_W_NODES.judge(trial, len(first), breaches=breaches)


def check_copies_in_move(trial: Trial) -> RuleOutcome:
    """Check that no key has fewer copies after a membership change began than just before."""
    ordered_s = trial.head.event_time_s("ordered") or 0.0
    before = {
        copies.bucket_and_key: copies for copies in trial.copies if copies.until_s < ordered_s
    }
    later = [
        copies
        for copies in trial.copies
        if copies.from_s > ordered_s and copies.bucket_and_key in before
    ]
    breaches: dict[tuple[str, str], Breach] = {}
    for copies in later:
        if _most(copies, trial) < len(holders := before[copies.bucket_and_key].holders):
            path = key_path(copies.bucket_and_key)
            text = f"{path} was on {join_words(holders)} before the rebalance"
            breaches.setdefault(
                copies.bucket_and_key,
                Breach(
                    f"{text}, but {_found(copies)}", place=copies.bucket_and_key, at_s=copies.from_s
                ),
            )
    keys = len({copies.bucket_and_key for copies in later})
    return REBALANCING_KEEPS_REPLICAS.judge(
        trial, keys, {"counts": len(later)}, breaches=breaches.values()
    )


def _most(copies: KeyHolders, trial: Trial) -> int:
    wiped = (
        node
        for fault in trial.head.faults
        if fault.kind == "wipe" and fault.began.from_s < copies.until_s
        for node in fault.targets
    )
    return len({*copies.holders, *copies.hinted, *copies.silent, *wiped})


def _found(copies: KeyHolders) -> str:
    nodes = sorted({*copies.holders, *copies.hinted})
    who = f"only {join_words(nodes)}" if nodes else "no node"
    silent = f" ({join_words(copies.silent)} did not respond)" if copies.silent else ""
    return f"at {copies.from_s:.1f} s {who} stored it{silent}"
