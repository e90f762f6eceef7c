"""What one run of a test is given, and what came of it. Pure.

A fault begins at a request and not at a time, since a test that never sleeps is over within
milliseconds.
"""

import math
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from chaos.errors import SettingError
from chaos.model.verbs import FaultSpec
from chaos.simulation.requests import SeenRequest

SEEDS_PER_WORLD: Final = 20
"""So many seeds share the network's timing, the test's randomness, and a run without faults."""

DURATIONS_S: Final = (0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 3.0, 5.0, 8.0, 15.0)

_REPLAY: Final = re.compile(r"(\d{1,18}):([^#]*)(?:#([0-9a-f]+))?")
_TIMED: Final = re.compile(r"(.+) at (\d{1,9}) for (\d{1,9}(?:\.\d+)?)s")


@dataclass(frozen=True, slots=True)
class TimedFault:
    """A fault and its time. It ends with the work at the latest.

    Attributes:
        at: it begins as this request of the work is sent, counted from 1. With 0 it begins before
            the work, and `lasts_s` counts from when the nodes have noticed it.
    """

    spec: FaultSpec
    at: int
    lasts_s: float

    def __str__(self) -> str:
        return f"{self.spec} at {self.at} for {self.lasts_s:g}s"


@dataclass(frozen=True, slots=True)
class Case:
    """All that decides a run."""

    seed: int
    faults: tuple[TimedFault, ...] = ()

    @property
    def world(self) -> int:
        """The seed of the simulation."""
        return self.seed // SEEDS_PER_WORLD

    def __str__(self) -> str:
        return f"{self.seed}: {'; '.join(map(str, self.faults))}".rstrip()


def parse_replay(text: str) -> tuple[Case, str]:
    """The case and the digest in what `Run.replay` gives. Raises `SettingError`."""
    whole = _REPLAY.fullmatch(text.strip())
    parts = whole[2].split(";") if whole and whole[2].strip() else []
    found = [timed for part in parts if (timed := _TIMED.fullmatch(part.strip()))]
    if whole is None or len(found) < len(parts):
        raise SettingError(f"{text!r:.80} is not a run such as '3: kill n1 at 2 for 5s'")
    faults = (TimedFault(FaultSpec.parse(one[1]), int(one[2]), float(one[3])) for one in found)
    return Case(int(whole[1]), tuple(faults)), whole[3] or ""


@dataclass(slots=True)
class Span:
    """When a fault was in force, drawn or made by the test itself."""

    spec: FaultSpec
    from_s: float
    until_s: float = math.inf

    def meets(self, request: SeenRequest) -> bool:
        """Whether the request was under way then, and needed a node or link that it affects."""
        if request.sent_s > self.until_s or (request.ended_s or math.inf) <= self.from_s:
            return False
        if self.spec.verb == "lose-replies":
            return request.node in self.spec.nodes
        if not request.primaries and request.is_answered:
            return True  # it may have needed any node
        needed = {request.node, request.beside, *request.primaries}
        touched = sum(not needed.isdisjoint(group) for group in self.spec.groups)
        return touched >= min(len(self.spec.groups), 2)


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """What happened in one run. Times are those of the simulation.

    Attributes:
        requests: all, in the order in which they were sent.
        work: those that were sent inside `under_faults`, by which `TimedFault.at` counts.
        works_s: when each call of `under_faults` began its work, and when that ended.
        recoveries: when the cluster was whole again, and how many hints that took.
        error: what the test raised.
        place: the kind of that error, and the lines of the application that it passed.
        digest: of all bytes and their times, up to the end of the test.
    """

    case: Case
    began_s: float
    ended_s: float
    requests: Sequence[SeenRequest]
    work: Sequence[SeenRequest]
    works_s: Sequence[tuple[float, float]]
    spans: Sequence[Span]
    recoveries: Sequence[tuple[float, int]]
    error: BaseException | None
    place: tuple[str, ...]
    digest: str

    @property
    def replay(self) -> str:
        """The value of `--dynamo-replay`."""
        return f"{self.case} #{self.digest}"

    @property
    def met(self) -> list[SeenRequest]:
        """The requests that met a fault."""
        return [one for one in self.requests if any(span.meets(one) for span in self.spans)]
