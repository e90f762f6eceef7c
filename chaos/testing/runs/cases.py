"""The input of one run of a simulated test (`FaultCase`), and its result (`RunResult`). No IO.

A fault is scheduled by request number rather than by time, because a test that never sleeps
finishes within milliseconds.
"""

import enum
import math
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from chaos.errors import SettingError
from chaos.faults.fault import Fault
from chaos.simulation.requests import SeenRequest

SEEDS_PER_BASELINE: Final = 20
"""How many consecutive seeds use the same simulation seed. They differ only in their faults, and
share the network's timing, the test's randomness, and one baseline run without faults."""

DURATIONS_S: Final = (0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 3.0, 5.0, 8.0, 15.0)
"""The fault durations that a search chooses from, both when generating and when shrinking."""

_REPLAY_PATTERN: Final = re.compile(r"(\d{1,18}):([^#]*)(?:#([0-9a-f]+))?")
_PLACED_FAULT_PATTERN: Final = re.compile(r"(.+) at (\d{1,9})(?: for (\d{1,9}(?:\.\d+)?)s)?")


class CallerFault(enum.StrEnum):
    """A fault of the application or its connection, at one request.

    Only the fault search injects these. A test itself can inject only a `Fault`.
    """

    LOSE_REQUEST = "lose-request"
    PAUSE = "pause-caller"
    KILL = "kill-caller"

    @property
    def kind(self) -> str:
        """The name of this kind of fault, such as "pause-caller"; like `Fault.kind`."""
        return self.value

    @property
    def sentence(self) -> str:
        """The fault in English, without a full stop; like `Fault.sentence`."""
        return {
            CallerFault.LOSE_REQUEST: "the connection is reset before the request is delivered",
            CallerFault.PAUSE: "the caller is paused just before it sends the request",
            CallerFault.KILL: "the caller is killed just after it sends the request",
        }[self]


@dataclass(frozen=True, slots=True)
class PlacedFault:
    """A fault, with the request at which it begins. It ends when `under_faults` returns or sooner.

    Attributes:
        at_request: the number of the request at which it begins, counted from 1. If 0, it begins
            before the first request, and `lasts_s` is measured from when the nodes have noticed it.
        lasts_s: its duration. If 0, the fault ends when that request does.
    """

    fault: Fault | CallerFault
    at_request: int
    lasts_s: float = 0.0

    def __str__(self) -> str:
        text = f"{self.fault} at {self.at_request}"
        return f"{text} for {self.lasts_s:g}s" if self.lasts_s else text


@dataclass(frozen=True, slots=True)
class FaultCase:
    """The seed and the faults, which together determine one run of a test."""

    seed: int
    faults: tuple[PlacedFault, ...] = ()

    @property
    def cluster_seed(self) -> int:
        """The seed of the simulated cluster, which `SEEDS_PER_BASELINE` cases share."""
        return self.seed // SEEDS_PER_BASELINE

    def __str__(self) -> str:
        return f"{self.seed}: {'; '.join(map(str, self.faults))}".rstrip()


def parse_replay(text: str, nodes: Sequence[str]) -> tuple[FaultCase, str]:
    """Parse a replay string into its case and its trace digest. Raises `SettingError`."""
    whole = _REPLAY_PATTERN.fullmatch(text.strip())
    parts = whole[2].split(";") if whole and whole[2].strip() else []
    found = [match for part in parts if (match := _PLACED_FAULT_PATTERN.fullmatch(part.strip()))]
    if whole is None or len(found) < len(parts):
        raise SettingError(
            f"invalid replay string {text!r:.80}; expected a form such as '3: kill n1 at 2 for 5s'"
        )
    faults = (
        _parse_placed_fault(match[1], int(match[2]), float(match[3] or 0), nodes) for match in found
    )
    return FaultCase(int(whole[1]), tuple(faults)), whole[3] or ""


def _parse_placed_fault(words: str, at: int, lasts_s: float, nodes: Sequence[str]) -> PlacedFault:
    if words in list(CallerFault):
        if not at or bool(lasts_s) != (words == CallerFault.PAUSE):
            duration = " for 5s" if words == CallerFault.PAUSE else ""
            raise SettingError(
                f"invalid {words} fault; expected a form such as '{words} at 1{duration}'"
            )
        return PlacedFault(CallerFault(words), at, lasts_s)
    (fault := Fault.parse(words)).resolve_nodes(nodes)
    if not at and not lasts_s:
        raise SettingError(f"a fault at 0 requires a duration, such as '{fault} at 0 for 5s'")
    return PlacedFault(fault, at, lasts_s)


@dataclass(slots=True)
class FaultInterval:
    """The time during which a fault was active.

    Attributes:
        placed: the fault as specified in the `FaultCase`; None if the test itself injected it.
        connection: the number of the connection of the request at which it began.
        line: the application's line that sent that request; "" if it is not known.
    """

    fault: Fault | CallerFault
    from_s: float
    until_s: float = math.inf
    placed: PlacedFault | None = None
    connection: int = 0
    line: str = ""

    def affects_request(self, request: SeenRequest) -> bool:
        """Whether the request overlapped the fault in time, and needed an affected node or link."""
        if isinstance(self.fault, CallerFault):
            return (request.connection, request.sent_s) == (self.connection, self.from_s)
        if request.sent_s >= self.until_s or (request.ended_s or math.inf) <= self.from_s:
            return False
        if self.fault.kind == "lose-replies":
            return request.node in self.fault.nodes
        if not request.primaries and request.is_answered:
            return True  # its primaries are unknown, so it may have needed any node
        needed = {request.node, request.beside, *request.primaries}
        needed.update(*request.other_keys.values())
        touched = sum(not needed.isdisjoint(group) for group in self.fault.groups)
        return touched >= min(len(self.fault.groups), 2)


@dataclass(frozen=True, slots=True)
class RunOutcome:
    """The outcome of one run of a test. It can be sent to another process.

    Attributes:
        error: what the test raised, without its traceback.
        signature: the error's type and the application's lines in its traceback. Two runs with
            equal signatures count as the same failure.
        display: what the test's runner needs to show the failure, such as its output.
    """

    error: BaseException | None = None
    signature: tuple[str, ...] = ()
    display: object = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RunResult:
    """The result of one run of a test. All times but `real_s` are virtual.

    Attributes:
        requests: all requests of the test, in the order in which they were sent.
        work: the requests that were sent inside `under_faults`; `at_request` counts these.
        work_intervals_s: for each call of `under_faults`, when its work began and ended.
        recoveries: for each recovery from faults, when it ended and how many hints were delivered.
        digest: a hash of all network traffic and its timing, up to the end of the test; "" if the
            application ran on real time, where traces are not reproducible.
    """

    case: FaultCase
    began_s: float = 0.0
    ended_s: float = 0.0
    real_s: float = 0.0
    requests: Sequence[SeenRequest] = ()
    work: Sequence[SeenRequest] = ()
    work_intervals_s: Sequence[tuple[float, float]] = ()
    spans: Sequence[FaultInterval] = ()
    recoveries: Sequence[tuple[float, int]] = ()
    digest: str = ""
    outcome: RunOutcome = RunOutcome()

    @property
    def error(self) -> BaseException | None:
        """What the test raised."""
        return self.outcome.error

    @property
    def is_deterministic(self) -> bool:
        """Whether the application ran on virtual time, so that the case determines the run."""
        return bool(self.digest)

    @property
    def has_begun_all_faults(self) -> bool:
        """Whether every fault of the case began.

        False if, for example, `under_faults` returned before the request at which one was due.
        """
        return set(self.case.faults) <= {span.placed for span in self.spans}

    @property
    def replay_string(self) -> str:
        """The string that reproduces this run; see `parse_replay`."""
        return f"{self.case} #{self.digest}".removesuffix(" #")

    def find_departure_s(self, request: SeenRequest) -> float:
        """When the request left its caller, which is later than `sent_s` if that was paused."""
        sent_s = request.sent_s
        for span in self.spans:
            is_holding = span.fault is CallerFault.PAUSE and span.connection == request.connection
            if is_holding and span.from_s <= sent_s < span.until_s:
                sent_s = min(span.until_s, self.ended_s)
        return sent_s

    def find_arrival_s(self, request: SeenRequest) -> float:
        """When the node could first process the request, after any pause of caller or node."""
        at_s = self.find_departure_s(request)
        for span in self.spans:
            fault = span.fault
            paused = fault.nodes if isinstance(fault, Fault) and fault.kind == "pause" else ()
            if request.node in paused and span.from_s <= at_s < span.until_s:
                at_s = min(span.until_s, self.ended_s)
        return at_s

    def is_affected(self, request: SeenRequest) -> bool:
        """Whether a fault may have affected the request; see `FaultInterval.affects_request`."""
        return any(span.affects_request(request) for span in self.spans)

    @property
    def affected_requests(self) -> list[SeenRequest]:
        return list(filter(self.is_affected, self.requests))
