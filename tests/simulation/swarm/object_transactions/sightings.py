"""What queries, ranges, watches and dumps have shown. They are not snapshots, and may lag.

uncommitted  None shows a value whose write has definitely failed, or got a 412. If one shows a
             value of a transaction with an unknown outcome, that transaction has taken effect.
listed       A query or range includes every write that was acknowledged before it began.
"""

import math
from typing import NamedTuple

from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.transactions.history import Call, tokens_in
from tests.simulation.swarm.transactions.model import MISMATCH, READS


class Sighting(NamedTuple):
    """One key's value, or None if the key was left out.

    Attributes:
        current_s: it must include the writes that were acknowledged before this time.
    """

    source: str
    name: str
    value: str | None
    current_s: float
    seen_s: float

    def __str__(self):
        return f"{self.source} shows {self.name} = {self.value} at {self.seen_s:.4f}"


class Sightings:
    """Collects the sightings of a group's keys, and judges them once all outcomes are known."""

    def __init__(self, group):
        self._group = group
        self._sightings = []

    def add(self, source, name, value, current_s=-math.inf):
        sighting = Sighting(source, name, value, current_s, self._group.world.true_time_s())
        self._sightings.append(sighting)
        self._group.counts[f"objects: keys shown by {source}"] += 1
        self._group.world.trace.note_readable_event(f"group {self._group.database}: {sighting}")

    def judge(self):
        for sighting in self._sightings:
            writer = self._writer_of(sighting)
            if sighting.value and not (writer and _may_commit(writer)):
                self._group.report("uncommitted", f"{sighting}, from {writer}")
            elif missed := self._missed_write(sighting, writer):
                self._group.report("listed", f"{sighting}, although it began after {missed}")

    def implied_reads(self):
        """Reads that make the search for an order include the transactions that were seen.

        A single put with an unknown outcome is different. A replica may show it, and then lose it.
        """
        reads = {}
        for sighting in self._sightings:
            writer = self._writer_of(sighting)
            if writer and writer.is_open and len(writer.keys) > 1 and writer not in reads:
                reads[writer] = Call(
                    [("GET", sighting.name)],
                    sighting.source,
                    writer.began_s,
                    sighting.seen_s,
                    outcome=Outcome.ACKNOWLEDGED,
                    replies=[sighting.value],
                )
        return list(reads.values())

    def _changes_of(self, name):
        return [
            (call, command)
            for call in self._group.history
            for command in call.commands
            if command[1] == name and command[0] not in READS
        ]

    def _writer_of(self, sighting):
        for call, command in self._changes_of(sighting.name):
            if sighting.value in tokens_in(command):
                return call
        return None

    def _missed_write(self, sighting, writer):
        """An acknowledged write that the sighting had to include, but does not."""
        changes = [change for change in self._changes_of(sighting.name) if _may_commit(change[0])]
        for call, command in changes:
            if call is writer or call.ended_s > sighting.current_s or command[0] == "TOUCH":
                continue
            if writer:
                replaces = ("IF", sighting.name, sighting.value.strip("<>")) in call.commands
                if replaces or writer.ended_s < call.began_s:
                    return call
            elif not any(_may_hide(*change, call, sighting) for change in changes):
                return call
        return None


def _may_commit(call):
    return call.outcome is not Outcome.FAILED and MISMATCH not in (call.replies or ())


def _may_hide(call, command, write, sighting):
    """Whether a call's command explains why a sighting lacks the key of an acknowledged write."""
    if call.ended_s < write.began_s or call.began_s > sighting.seen_s:
        return False
    return command[0] != "SET" or "PX" in command or "KEEPTTL" in command
