"""The input of one run of a simulated test (`Case`), and its result (`Run`). No IO.

A fault is scheduled by request number and not by time, since a test that never sleeps ends within
milliseconds.
"""

import math
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from chaos.errors import SettingError
from chaos.faults.fault import Fault
from chaos.faults.schedule import ScheduledFault
from chaos.simulation.requests import SeenRequest

SEEDS_PER_BASELINE: Final = 20
"""How many consecutive seeds use the same simulation seed. They differ only in their faults, and
share the network's timing, the test's randomness, and one baseline run without faults."""

_REPLAY_PATTERN: Final = re.compile(r"(\d{1,18}):([^#]*)(?:#([0-9a-f]+))?")
_TIMED_FAULT_PATTERN: Final = re.compile(r"(.+) at (\d{1,9}) for (\d{1,9}(?:\.\d+)?)s")


@dataclass(frozen=True, slots=True)
class Case:
    """The seed and the faults, which together determine one run of a test.

    A fault ends at the latest when `under_faults` returns.
    """

    seed: int
    faults: tuple[ScheduledFault, ...] = ()

    @property
    def cluster_seed(self) -> int:
        """The seed of the simulated cluster, which `SEEDS_PER_BASELINE` cases share."""
        return self.seed // SEEDS_PER_BASELINE

    def __str__(self) -> str:
        faults = (f"{one.fault} at {one.at_request} for {one.lasts_s:g}s" for one in self.faults)
        return f"{self.seed}: {'; '.join(faults)}".rstrip()


def parse_replay(text: str) -> tuple[Case, str]:
    """Parse a value of `--dynamo-replay` into its case and trace digest. Raises `SettingError`."""
    whole = _REPLAY_PATTERN.fullmatch(text.strip())
    parts = whole[2].split(";") if whole and whole[2].strip() else []
    found = [timed for part in parts if (timed := _TIMED_FAULT_PATTERN.fullmatch(part.strip()))]
    if whole is None or len(found) < len(parts):
        raise SettingError(f"{text!r:.80} is not a run such as '3: kill n1 at 2 for 5s'")
    faults = (
        ScheduledFault(Fault.parse(one[1]), float(one[3]), at_request=int(one[2])) for one in found
    )
    return Case(int(whole[1]), tuple(faults)), whole[3] or ""


@dataclass(slots=True)
class FaultInterval:
    """The time during which a fault was active, whether the search or the test injected it."""

    fault: Fault
    from_s: float
    until_s: float = math.inf

    def affects_request(self, request: SeenRequest) -> bool:
        """Whether the request overlapped the fault in time, and needed an affected node or link."""
        if request.sent_s > self.until_s or (request.ended_s or math.inf) <= self.from_s:
            return False
        if self.fault.kind == "lose-replies":
            return request.node in self.fault.nodes
        if not request.primaries and request.is_answered:
            return True  # its primaries are unknown, so it may have needed any node
        needed = {request.node, request.beside, *request.primaries}
        touched = sum(not needed.isdisjoint(group) for group in self.fault.groups)
        return touched >= min(len(self.fault.groups), 2)


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """The result of one run of a test. All times are virtual.

    Attributes:
        requests: all requests of the test, in the order in which they were sent.
        work: the requests that were sent inside `under_faults`; `at_request` counts these.
        work_intervals_s: for each call of `under_faults`, when its coroutines began and ended.
        recoveries: for each recovery from faults, when it ended and how many hints were delivered.
        error: what the test raised.
        place: the signature of the failure: the error's type and the application's lines in its
            traceback. Two runs with equal signatures count as the same failure.
        digest: a hash of all network traffic and its timing, up to the end of the test.
    """

    case: Case
    began_s: float
    ended_s: float
    requests: Sequence[SeenRequest]
    work: Sequence[SeenRequest]
    work_intervals_s: Sequence[tuple[float, float]]
    spans: Sequence[FaultInterval]
    recoveries: Sequence[tuple[float, int]]
    error: BaseException | None
    place: tuple[str, ...]
    digest: str

    @property
    def replay_string(self) -> str:
        """The value for `--dynamo-replay` that repeats this run."""
        return f"{self.case} #{self.digest}"

    def is_affected(self, request: SeenRequest) -> bool:
        """Whether a fault may have affected the request; see `FaultInterval.affects_request`."""
        return any(span.affects_request(request) for span in self.spans)

    @property
    def affected_requests(self) -> list[SeenRequest]:
        return [*filter(self.is_affected, self.requests)]
