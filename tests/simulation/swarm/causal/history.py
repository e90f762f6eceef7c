"""The requests for one key, and the rules of the default policy that they must satisfy.

Every value is a unique number. The rules use only what clients have sent and received, and the
times of the faults.

lost        An acknowledged value is present, unless a write that may replace it is accounted for.
returned    A value is absent once an acknowledged write must have replaced it, or it has expired.
conflict    A key that was only overwritten, and never far from its primaries, has one version.
invented    A read returns only values of writes that may have taken effect.
"""

import math
from dataclasses import dataclass, field

from tests.simulation.support.checks import Outcome, Violation


@dataclass(slots=True, kw_only=True, eq=False)
class Request:
    """What reads and writes have in common.

    Attributes:
        nodes: those that its attempts were sent to.
        is_calm: its nodes could reach most primaries throughout, and had the default policy.
    """

    step: str
    how: str = ""
    nodes: list[str] = field(default_factory=list)
    began_s: float
    ended_s: float = math.inf
    outcome: Outcome = Outcome.UNKNOWN
    is_calm: bool = False

    @property
    def region(self):
        return self.nodes[-1].rstrip("0123456789")

    @property
    def is_acknowledged(self):
        return self.outcome is Outcome.ACKNOWLEDGED

    def describe(self, detail):
        return (
            f"{self.began_s:.4f} to {self.ended_s:.4f} {self.step} {detail} at {self.nodes}"
            f" ({self.how}): {self.outcome.value}{'' if self.is_calm else ', not calm'}"
        )


@dataclass(slots=True, kw_only=True, eq=False)
class Read(Request):
    """A read. `has_conflict` is also true for one value beside a tombstone."""

    values: frozenset[int] = frozenset()
    has_conflict: bool = False
    context: str | None = None
    etag: str | None = None

    def __str__(self):
        return self.describe(f"{sorted(self.values)}{' in conflict' * self.has_conflict}")


@dataclass(slots=True, kw_only=True, eq=False)
class Write(Request):
    """A put, or a delete if `value` is None.

    Attributes:
        seen: the values that its context or ETag stands for; None for an overwrite.
        expires: its TTL ends before the key is checked.
        side: a partition that lasted throughout, and the side of it that the write was sent to.
        spread_s: from then on, every read of most primaries in its region finds it.
        settled_s: from then on, every replica has it.
    """

    value: int | None
    seen: frozenset[int] | None
    is_conditional: bool = False
    has_session: bool = False
    expires: bool = False
    side: tuple[float, bool] | None = None
    spread_s: float = math.inf
    settled_s: float = math.inf

    def __str__(self):
        seen = "" if self.seen is None else f" over {sorted(self.seen)}"
        return self.describe(f"{self.value}{seen}")

    def may_replace(self, other):
        """Whether the policy allows this write to remove the value of another."""
        if self.seen is not None:
            return other.value in self.seen
        if self.side and other.side and not self.has_session:
            is_same_partition = self.side[0] == other.side[0]
            if is_same_partition and self.side != other.side:
                return False
        return other.began_s <= self.spread_s

    def must_replace(self, other):
        """Whether the policy requires this write to remove the value of another."""
        if not self.is_acknowledged:
            return False
        if self.seen is not None:
            # A later attempt stores the value again, if a client has replaced an earlier one.
            return other.value in self.seen and len(other.nodes) == 1
        if other.settled_s <= self.began_s:
            return self.is_calm or self.value is None
        return (
            self.is_calm
            and not self.is_conditional  # its read has the client's quorum
            and other.is_calm
            and other.region == self.region
            and other.spread_s < self.began_s
            and other.seen is None
            and not other.is_conditional
        )


class KeyHistory:
    """The requests for one key.

    Attributes:
        is_touched: a touch may have extended a TTL.
    """

    def __init__(self, name, mix):
        self.name = name
        self.mix = mix
        self.reads = []
        self.writes = []
        self.is_touched = False

    def violations(self, final):
        """Check the history against a read of all replicas, made after they have converged."""
        writes = [write for write in self.writes if write.outcome is not Outcome.FAILED]
        found = [
            *(("lost", text) for text in _lost(writes, final)),
            *(("returned", text) for text in self._returned(writes, final)),
            *(("conflict", text) for text in self._conflicts(writes, final)),
            *(("invented", text) for text in self._invented(writes, final)),
        ]
        requests = sorted([*self.writes, *self.reads, final], key=lambda event: event.began_s)
        history = "".join(f"\n    {request}" for request in requests) if found else ""
        return [Violation(rule=rule, key=self.name, text=text + history) for rule, text in found]

    def _returned(self, writes, final):
        for write in writes:
            if write.value not in final.values:
                continue
            if write.expires and not self.is_touched:
                yield f"{write.value} has outlived its TTL"
            elif later := next((other for other in writes if other.must_replace(write)), None):
                yield f"{write.value} is present after {later}"

    def _conflicts(self, writes, final):
        only_overwrites = all(
            write.seen is None and write.is_calm and not write.is_conditional for write in writes
        )
        if only_overwrites and len({write.region for write in writes}) == 1:
            for read in [*self.reads, final]:
                if read.has_conflict:
                    yield f"only overwrites preceded {read}"
                    return

    def _invented(self, writes, final):
        written = {write.value for write in writes}
        for read in [*self.reads, final]:
            if not read.values <= written:
                yield f"{sorted(read.values - written)} had no effect, but appears in {read}"


def _lost(writes, final):
    """A chain of replacements must end at a value that is present or expired, or at a delete.

    It is not enough that each value has a possible successor, or two concurrent overwrites could
    both disappear.
    """
    accounted = [
        write
        for write in writes
        if write.value is None or write.value in final.values or write.expires
    ]
    missing = [write for write in writes if write not in accounted]
    while accounted:
        successor = accounted.pop()
        accounted += [write for write in missing if successor.may_replace(write)]
        missing = [write for write in missing if write not in accounted]
    for write in missing:
        if write.is_acknowledged:
            yield f"{write.value} is missing, and nothing may have replaced it"
