"""Values and leases live as long as their TTL says. Requests after a disk was lost are left out.

A TTL runs from some instant between a request and its answer.
"""

from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final

from chaos.checkers.findings import RuleOutcome
from chaos.checkers.recordings.expiry import (
    EARLY,
    LATE,
    LEASE_S,
    LONG,
    LONG_ADDS,
    SHORT,
    SLACK_S,
    TOUCH,
    TOUCHED_S,
    TTL_S,
    WRITTEN,
)
from chaos.checkers.recordings.recording import Operation, Outcome, Trial
from chaos.checkers.support.messages import Breach, at, counted, ruled, told
from chaos.checkers.support.objects import Place, by_object
from chaos.checkers.support.spans import before_loss

ON_TIME: Final = "a value lives as long as its TTL says, through every node"
ONE_HOLDER: Final = "a lease has one holder until it ends"
LONGEST: Final = "of concurrent TTLs the longest counts"

_LEASE_S_MIN: Final = LEASE_S - 0.02  # nodes round to milliseconds; no clock is wrong


def on_time(trial: Trial) -> RuleOutcome:
    """Whether reads and touches before the expiry found a value, and reads after it none.

    A touch that was refused must not prolong a value, so a read comes after its first expiry.
    """
    answered = [op for op in before_loss(trial, trial.operations) if op.outcome is Outcome.OK]
    alive_s: dict[Place, float] = {}
    early = []
    for op in answered:
        if op.note in (EARLY, TOUCH) and op.returned_s < alive_s[op.place]:
            early.append(op)
        if op.note == WRITTEN or (op.note == TOUCH and op.status != 404):
            alive_s[op.place] = op.invoked_s + (TOUCHED_S if op.note == TOUCH else TTL_S) - SLACK_S
    late = [op for op in answered if op.note == LATE]
    wrong = [op for op in early if op.status == 404] + [op for op in late if op.shown]
    return ruled(
        ON_TIME,
        trial,
        is_safety=True,
        kept=f"{counted(len(early), 'request')} came before a value expired, of which"
        f" {sum(op.note == TOUCH for op in early)} touched it, and {len(late)} afterwards",
        breaches=[Breach(f"{told(op)}, {op.note}, got {op.status}", (op.index,)) for op in wrong],
    )


def longest_counts(trial: Trial) -> RuleOutcome:
    """A short TTL that has not seen a long one ends nothing that the long one has seen."""
    done = [op for op in before_loss(trial, trial.operations) if op.outcome is Outcome.OK]
    unseen = {op.place for op in done if op.note == SHORT and _sum(op) < LONG_ADDS}
    extended = {op.place: op for op in done if op.note == LONG and op.place in unseen}
    reads = [op for op in trial.last_reads if op.place in extended and op.outcome is Outcome.OK]
    unread = sorted(extended.keys() - {read.place for read in reads})
    return ruled(
        LONGEST,
        trial,
        is_safety=True,
        kept=f"{counted(len(extended), 'counter')} outlived the shorter of two concurrent TTLs",
        breaches=[
            Breach(
                f"{at(read.place)} is {_sum(read)} at {read.node}, though {told(long)} made it"
                f" {_sum(long)} {LONG}",
                (long.index,),
                read=read,
            )
            for read in reads
            if _sum(read) < _sum(long := extended[read.place])
        ],
        unknown=[f"{at(place)} was not read in the end" for place in unread],
    )


def _sum(operation: Operation) -> int:
    return sum(map(int, operation.shown or ()))


def one_holder(trial: Trial) -> RuleOutcome:
    """The winners of a key must fit one after the other into the time that their requests took."""
    won = [
        op
        for op in before_loss(trial, trial.operations)
        if op.workload == "leases" and op.outcome is Outcome.OK
    ]
    crowds = [breach for winners in by_object(won).values() for breach in _crowds(winners)]
    return ruled(
        ONE_HOLDER,
        trial,
        is_safety=True,
        kept=f"{counted(len(won), 'lease')} of {LEASE_S:g} s had one holder each",
        breaches=sorted(crowds, key=lambda breach: len(breach.operations)),
    )


def _crowds(winners: Sequence[Operation]) -> Iterator[Breach]:
    """From the first request to the last answer of k winners, k - 1 leases must have ended."""
    in_turn = sorted(winners, key=attrgetter("returned_s"))
    for first in winners:
        later = [op for op in in_turn if op.invoked_s >= first.invoked_s]
        for before, last in enumerate(later):
            if (took_s := last.returned_s - first.invoked_s) < before * _LEASE_S_MIN:
                crowd = later[: before + 1]
                said = (
                    f"{at(first.place)} was leased {len(crowd)} times for {LEASE_S:g} s, within"
                    f" {took_s:.3f} s from {told(first)}"
                )
                yield Breach(said, tuple(op.index for op in crowd))
                break
