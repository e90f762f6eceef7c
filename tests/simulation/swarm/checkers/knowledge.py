"""What a node had to know, and could know, about one Redis request when it answered another.

Clients run at a *location*: a region, or one node of a database with quorums of one. `must_know`
and `may_know` are the lower and upper bounds on the requests that a node had seen when it replied.
Violations are reported only on the basis of these bounds.
"""

from dataclasses import dataclass

from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.engine.ports import outcome_of

ERROR_S = 0.1
"""By how much the nodes of one region may disagree about the time."""


@dataclass(frozen=True, slots=True, eq=False, kw_only=True)
class Request:
    """One command or MULTI.

    Attributes:
        ended_s: if the outcome is unknown, when no node can begin it any more.
        skew_s: how much the clock of its node is fast.
        has_majority: whether its database has strict majority quorums.
    """

    text: str
    location: str
    node: str
    began_s: float
    ended_s: float
    skew_s: float
    has_majority: bool
    reply: object

    @property
    def is_acknowledged(self):
        return outcome_of(self.reply) is Outcome.ACKNOWLEDGED

    @property
    def may_count(self):
        return outcome_of(self.reply) is not Outcome.FAILED

    def is_before_by_clocks(self, other):
        return self.ended_s + self.skew_s + ERROR_S < other.began_s + other.skew_s

    def must_know(self, earlier):
        """Whether the majority that answers this request has met that of an earlier one."""
        is_before = earlier.is_acknowledged and earlier.ended_s < self.began_s
        return is_before and earlier.location == self.location and self.has_majority

    def may_know(self, earlier, faults):
        """Whether news of another request can have reached the node of this one in time."""
        is_separated = any(
            (earlier.node in fault.side) != (self.node in fault.side)
            and fault.began_s <= earlier.began_s
            and self.ended_s <= fault.ended_s
            for fault in faults
        )
        return earlier.may_count and earlier.began_s <= self.ended_s and not is_separated

    def __str__(self):
        times = f"{self.began_s:.3f} to {self.ended_s:.3f} s"
        return f"{self.text} at {self.node} ({times}): {self.reply!r:.200}"
