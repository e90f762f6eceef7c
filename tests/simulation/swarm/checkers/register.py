"""A key of an ordered database or a consistent bucket, with one writer and unique values."""

import math
from dataclasses import dataclass

from tests.simulation.support.checks import Outcome


@dataclass(slots=True)
class Write:
    value: str | None
    began_s: float
    ended_s: float = math.inf
    outcome: Outcome = Outcome.UNKNOWN


class Register:
    """Records the writes of one key, and tells which values a read may return."""

    def __init__(self, now_s):
        self._now_s = now_s
        self.writes = [Write(None, -math.inf, -math.inf, Outcome.ACKNOWLEDGED)]

    def begin(self, value):
        self.writes.append(write := Write(value, self._now_s()))
        return write

    def end(self, write, outcome):
        write.outcome = outcome
        if outcome is Outcome.ACKNOWLEDGED:  # an unknown outcome can take effect at any later time
            write.ended_s = self._now_s()

    def last_acknowledged(self, before_s):
        done = [write for write in self.writes if write.ended_s < before_s]
        return max(done, key=lambda write: write.began_s)

    def allowed_values(self, began_s):
        """The values that a read may return, if it began then and has ended just now."""
        last = self.last_acknowledged(began_s)
        return {
            write.value
            for write in self.writes
            if write.outcome is not Outcome.FAILED and write.ended_s >= last.began_s
        }
