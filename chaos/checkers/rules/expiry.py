"""Checks that values and leases live as long as their TTL. Ignores requests after a disk loss.

A TTL starts at an unknown instant between the sending of its request and the response.
"""

from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings import expiry
from chaos.checkers.recordings.recording import Operation, RequestOutcome, Trial
from chaos.checkers.support.messages import key_path
from chaos.checkers.support.objects import Place, describe_unread_keys, group_by_key
from chaos.checkers.support.spans import requests_before_disk_loss

VALUES_EXPIRE_ON_TIME: Final = Rule(
    "values expire according to their TTL on every node", "request", is_safety=True
)
LEASE_HAS_ONE_HOLDER: Final = Rule(
    "a lease has only one holder until it expires", "lease", is_safety=True
)
LONGEST_TTL_WINS: Final = Rule("the longest of concurrent TTLs wins", "counter", is_safety=True)

_LEASE_S_MIN: Final = expiry.LEASE_S - 0.02  # allows for rounding, but not for a wrong clock


def check_ttls(trial: Trial) -> RuleOutcome:
    """Check that reads and touches find a value before its expiry, and reads find none after it.

    A rejected touch must not extend the TTL, so the workload then reads after the original expiry.
    """
    answered = [
        op
        for op in requests_before_disk_loss(trial, trial.operations)
        if op.outcome is RequestOutcome.OK
    ]
    alive_s: dict[Place, float] = {}
    early = []
    for op in answered:
        if op.note in (expiry.EARLY, expiry.TOUCH) and op.returned_s < alive_s[op.bucket_and_key]:
            early.append(op)
        if op.note == expiry.WRITTEN or (op.note == expiry.TOUCH and op.status != 404):
            ttl_s = expiry.TOUCHED_S if op.note == expiry.TOUCH else expiry.TTL_S
            alive_s[op.bucket_and_key] = op.invoked_s + ttl_s - expiry.SLACK_S
    late = [op for op in answered if op.note == expiry.LATE]
    wrong = [op for op in early if op.status == 404] + [op for op in late if op.shown]
    touches = sum(op.note == expiry.TOUCH for op in early)
    numbers = {"before_the_expiry": len(early), "touches": touches, "afterwards": len(late)}
    breaches = [Breach(f"{op.label} ({op.note}) returned {op.status}", (op.index,)) for op in wrong]
    return VALUES_EXPIRE_ON_TIME.judge(trial, len(early) + len(late), numbers, breaches=breaches)


def check_longest_ttl_wins(trial: Trial) -> RuleOutcome:
    """Check that a short TTL does not expire a counter that concurrently got a long one."""
    done = [
        op
        for op in requests_before_disk_loss(trial, trial.operations)
        if op.outcome is RequestOutcome.OK
    ]
    unseen = {
        op.bucket_and_key for op in done if op.note == expiry.SHORT and _sum(op) < expiry.LONG_ADDS
    }
    extended = {
        op.bucket_and_key: op
        for op in done
        if op.note == expiry.LONG and op.bucket_and_key in unseen
    }
    reads = [
        op
        for op in trial.last_reads
        if op.bucket_and_key in extended and op.outcome is RequestOutcome.OK
    ]
    breaches = []
    for read in reads:
        if _sum(read) < _sum(long := extended[read.bucket_and_key]):
            path = key_path(read.bucket_and_key)
            text = f"{path} is {_sum(read)} at {read.node}, although {long.label}"
            breaches.append(
                Breach(f"{text} made it {_sum(long)} {expiry.LONG}", (long.index,), read=read)
            )
    unknown = describe_unread_keys(trial, extended)
    return LONGEST_TTL_WINS.judge(trial, len(extended), breaches=breaches, unknown=unknown)


def _sum(operation: Operation) -> int:
    return sum(map(int, operation.shown or ()))


def check_leases(trial: Trial) -> RuleOutcome:
    """Check that no two leases of a key overlapped, as far as their requests' times can prove."""
    won = [
        op
        for op in requests_before_disk_loss(trial, trial.operations)
        if op.workload == "leases" and op.outcome is RequestOutcome.OK
    ]
    crowds = [breach for winners in group_by_key(won).values() for breach in _crowds(winners)]
    crowds.sort(key=lambda breach: len(breach.operations))
    return LEASE_HAS_ONE_HOLDER.judge(trial, len(won), {"lease_s": expiry.LEASE_S}, breaches=crowds)


def _crowds(winners: Sequence[Operation]) -> Iterator[Breach]:
    """Yield a violation if k clients won a lease of one key in less time than k - 1 leases last.

    That time runs from the first of their requests to the last of their replies.
    """
    in_turn = sorted(winners, key=attrgetter("returned_s"))
    for first in winners:
        later = [op for op in in_turn if op.invoked_s >= first.invoked_s]
        for before, last in enumerate(later):
            if (took_s := last.returned_s - first.invoked_s) < before * _LEASE_S_MIN:
                crowd = later[: before + 1]
                text = (
                    f"{key_path(first.bucket_and_key)} was leased {len(crowd)} times for"
                    f" {expiry.LEASE_S:g} s, within {took_s:.3f} s from {first.label}"
                )
                yield Breach(text, tuple(op.index for op in crowd))
                break
