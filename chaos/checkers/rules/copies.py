"""Checks how many nodes store a key, using the `KeyHolders` records of write-once keys.

A node that does not respond, or has lost a disk, counts as having the key, to avoid false alarms.
"""

from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import KeyHolders, Trial
from chaos.checkers.support.messages import join_words, key_path
from chaos.checkers.support.missed_writes import acknowledged_writes

ON_W_NODES: Final = Rule(
    "every sampled acknowledged write is stored on W nodes",
    "sampled write",
    is_safety=True,
    exported_as="every acknowledged write is stored on W nodes",
)
KEPT_IN_MOVE: Final = Rule(
    "rebalancing never reduces a sampled key's replica count",
    "key",
    is_safety=True,
    exported_as="rebalancing never reduces a key's replica count",
)


def check_w_copies(trial: Trial) -> RuleOutcome:
    """Check that each key was on W nodes when its copies were first counted. Hints count."""
    modes = {mode.name: mode for mode in trial.head.modes}
    writes = {write.bucket_and_key: write for write in acknowledged_writes(trial.operations)}
    first = {one.bucket_and_key: one for one in reversed(trial.copies)}
    breaches = [
        Breach(f"{write.label} was acknowledged with W={w}, but {_found(one)}", (write.index,))
        for one in sorted(first.values(), key=lambda one: one.from_s)
        for write in [writes[one.bucket_and_key]]
        if _most(one, trial) < (w := modes[write.mode].w)
    ]
    return ON_W_NODES.judge(trial, len(first), breaches=breaches)


def check_copies_in_move(trial: Trial) -> RuleOutcome:
    """Check that no key has fewer copies after a membership change began than just before."""
    ordered_s = trial.head.event_time_s("ordered") or 0.0
    before = {one.bucket_and_key: one for one in trial.copies if one.until_s < ordered_s}
    later = [one for one in trial.copies if one.from_s > ordered_s and one.bucket_and_key in before]
    breaches: dict[tuple[str, str], Breach] = {}
    for one in later:
        if _most(one, trial) < len(holders := before[one.bucket_and_key].holders):
            text = (
                f"{key_path(one.bucket_and_key)} was on {join_words(holders)} before the rebalance"
            )
            breaches.setdefault(
                one.bucket_and_key,
                Breach(f"{text}, but {_found(one)}", place=one.bucket_and_key, at_s=one.from_s),
            )
    keys = len({one.bucket_and_key for one in later})
    return KEPT_IN_MOVE.judge(trial, keys, {"counts": len(later)}, breaches=breaches.values())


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
