"""The requests for one key, as its users saw them."""

import math
from dataclasses import dataclass, field

from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.parts.faults import Fault

TTL_STEP_S = 1000
"""The TTLs of a key differ by much more than a simulation lasts, so an expiry shows its origin."""

SHORT_TTL_S = 0.25
"""The exception, which ends before the key is checked."""

OVERWRITES = ("put", "delete")
UPDATES = ("update", "merging_update")


def attributes_of_put(number):
    """The attributes that a put stores. No two puts have a name or field in common."""
    return {
        "meta": ((f"put{number}", "kept"),),
        "indexes": ((f"put{number}_bin", "one term"), (f"put{number}_int", str(number))),
        "links": ((b"puts", b"%d" % number, b"origin"),),
    }


@dataclass(slots=True, kw_only=True, eq=False)
class Request:
    """One call of the client.

    Attributes:
        nodes: those that its client knows.
        inputs: the values that it has read, or that its function was called with.
        ttl_s: of a put or touch; 0 for no expiry.
        patience_s: its user abandons it after this time.
        has_conflict: it has found siblings.
        is_calm: its nodes could reach most primaries throughout.
        meets_freeze: a node froze while it was in flight.
        faults: the periods in which a node or link was down, during it or shortly before it.
        side: the nodes on its side of a partition that lasted throughout.
        settled_s: from then on, every replica has it, or none ever will.
    """

    step: str
    number: int
    nodes: list[str]
    began_s: float
    ended_s: float = math.inf
    how: str = ""
    outcome: Outcome = Outcome.UNKNOWN
    error: str = ""
    inputs: list[list[int]] = field(default_factory=list)
    ttl_s: float = 0
    has_attributes: bool = True
    patience_s: float | None = None
    has_conflict: bool = False
    is_calm: bool = False
    meets_freeze: bool = False
    faults: list[Fault] = field(default_factory=list)
    side: set[str] | None = None
    settled_s: float = math.inf

    def __str__(self):
        details = [
            f"{self.began_s:.4f} to {self.ended_s:.4f} {self.step} {self.number}{self.how}",
            f"at {'any node' if len(self.nodes) > 1 else self.nodes[0]}",
            f"ttl_s={self.ttl_s}" if self.ttl_s else "",
            f"read {' then '.join(map(str, self.inputs))}" if self.inputs else "",
            "in conflict" if self.has_conflict else "",
            "" if self.is_calm else "not calm",
            f"-> {self.outcome.value} {self.error}",
        ]
        return " ".join(filter(None, details))

    @property
    def is_acknowledged(self):
        return self.outcome is Outcome.ACKNOWLEDGED

    @property
    def has_majority(self):
        """Whether it was acknowledged by most primaries, as far as its user can know."""
        is_conditional = self.step in ("update", "delete_if_match")
        return self.is_acknowledged and (self.is_calm or is_conditional)

    @property
    def last_effect_s(self):
        """A coordinator has stored it by this time, if at all."""
        return self.ended_s if self.is_acknowledged else self.settled_s

    @property
    def meets_onset(self):
        return any(self.began_s <= period.began_s for period in self.faults)

    def is_cut_off_from(self, other):
        """Whether both requests ran during one partition, on different sides."""
        if not (self.side and other.side):
            return False
        return self.faults[-1] is other.faults[-1] and self.side != other.side

    @property
    def is_creation(self):
        """Whether it may have started a new list."""
        return self.step == "put" or (self.step in UPDATES and [] in self.inputs)

    def has_read(self, other):
        return any(other.number in numbers for numbers in self.inputs)

    def precedes(self, other):
        """Whether a read of most primaries for the other request must find this write."""
        if self.settled_s <= other.began_s:
            return True
        return self.has_majority and self.ended_s < other.began_s


class KeyHistory:
    """The requests for one key.

    Attributes:
        expiries_ms: for each put or touch, the expiry time that a check has first found for it.
    """

    def __init__(self, name, mix, bucket_type):
        self.name = name
        self.mix = mix
        self.bucket_type = bucket_type
        self.is_consistent = bucket_type != "default"
        self.requests = []
        self.expiries_ms = {}

    def new_ttl_s(self, rng):
        """Either 0, for no expiry, or a TTL that no other request for this key has."""
        used = {request.ttl_s for request in self.requests}
        if rng.random() < 0.15:
            return 0
        unused = [ttl_s for ttl_s in range(0, 200 * TTL_STEP_S, TTL_STEP_S) if ttl_s not in used]
        return rng.choice(unused)

    def writes(self, *steps):
        """The requests with these steps that may have taken effect."""
        return [
            request
            for request in self.requests
            if request.step in steps and request.outcome is not Outcome.FAILED
        ]

    def __str__(self):
        return "".join(f"\n    {request}" for request in self.requests)
