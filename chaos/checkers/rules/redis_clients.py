"""Checks the Redis guarantees: no stale reads, no lost writes or increments, one winner per lock.

The final reads of each key are checked like other reads, so a lost write appears as a stale read.
The reply to an INCR counts as a read too. After a disk was lost, only the final reads are checked.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.commands import COMMANDS
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import Operation, RequestOutcome, Trial
from chaos.checkers.rules.jobs import QUEUE
from chaos.checkers.support import objects
from chaos.checkers.support.messages import key_path
from chaos.checkers.support.spans import requests_before_disk_loss

RULE: Final = Rule(
    "Redis clients see every acknowledged write, and each lock has one winner",
    "read",
    is_safety=True,
)


def select_redis_keys(trial: Trial) -> Trial:
    """The trial with only its Redis keys, except those of workloads with rules of their own."""
    others = {op.bucket for op in trial.operations if op.note in COMMANDS or op.workload == QUEUE}
    return objects.drop_buckets(objects.select_by_conflict_mode(trial, Conflicts.REDIS), others)


def check(trial: Trial) -> RuleOutcome:
    """Compare each read with the writes to its key that may have had an effect."""
    writes = objects.possibly_applied_writes(trial)
    judged = (*requests_before_disk_loss(trial, trial.operations), *trial.last_reads)
    reads = [
        operation
        for operation in judged
        if operation.outcome is RequestOutcome.OK and operation.shown is not None
    ]
    breaches = [
        breach for read in reads for breach in check_read(read, writes.get(read.bucket_and_key, ()))
    ]
    won = 0
    for place, key_writes in writes.items():
        tried = requests_before_disk_loss(
            trial, (operation for operation in key_writes if operation.workload == "locks")
        )
        winners = [attempt for attempt in tried if attempt.outcome is RequestOutcome.OK]
        won += len(winners)
        if len(winners) > 1:
            clients = " and ".join(winner.client for winner in winners)
            text = f"{key_path(place)} was acquired by {clients}"
            breaches.append(Breach(text, tuple(winner.index for winner in winners)))
    acknowledged = sum(
        write.outcome is RequestOutcome.OK for key_writes in writes.values() for write in key_writes
    )
    numbers = {"acknowledged_writes": acknowledged, "locks_won": won}
    unknown = objects.describe_unread_keys(trial, writes)
    return RULE.judge(trial, len(reads), numbers, breaches=breaches, unknown=unknown)


def check_read(read: Operation, writes: Sequence[Operation]) -> Iterator[Breach]:
    """Yield a read's violations, given the writes to its key that may have taken effect."""
    begun = [write for write in writes if write.invoked_s <= read.returned_s]
    done = [
        write
        for write in begun
        if write.outcome is RequestOutcome.OK and write.returned_s < read.invoked_s
    ]
    shown = read.shown or ()
    where = f"{key_path(read.bucket_and_key)} at {read.node}"
    if writes and writes[0].workload == "counters":
        least = len(done) + 1 if read.is_write else len(done)
        if not least <= sum(map(int, shown)) <= len(begun):
            yield Breach(
                f"{where} is {shown}, expected between {least} and {len(begun)}", read=read
            )
        return
    source = next((write for write in begun if (write.written,) == shown), None)
    if shown and source is None:
        yield Breach(f"{where} is {shown}, which was never written", read=read)
        return
    if not shown and writes and writes[0].workload == "leases":
        return
    for write in done:  # if `source` has an unknown outcome, it may take effect after these
        if source is None or (
            source.outcome is RequestOutcome.OK and source.returned_s < write.invoked_s
        ):
            yield Breach(f"{where} is {shown} after {write.label}", (write.index,), read=read)
            return
