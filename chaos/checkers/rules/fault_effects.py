"""The lab's checks on itself: every fault had an effect, and every tool passed its probe.

A cut that blocks nothing would let every store pass. The nodes' metrics and the requests during a
fault are therefore compared with fault-free ("calm") periods, and must show a symptom (a *sign*)
that is typical of that kind of fault.

One sign may count for several overlapping faults. For a process, clock or disk fault, the sign must
appear on the affected node.
"""

import math
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from statistics import median, quantiles
from typing import Final, NamedTuple

from chaos.checkers.outcomes import Numbers, Rule, RuleOutcome
from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import (
    LATE,
    Action,
    ClusterSample,
    Operation,
    RecordedFault,
    RequestOutcome,
    StoreKind,
    Trial,
    region_of,
)
from chaos.checkers.recordings.windows import Window
from chaos.checkers.support import processes
from chaos.checkers.support.processes import ProcessSamples
from chaos.checkers.support.spans import certain_fault_span, merge_windows, possible_fault_span

FAULTS_HAD_EFFECT: Final = Rule("every fault had an effect", "fault")
SELF_TEST_PASSED: Final = Rule("fault injection passed its self-test", "probe")

LOSS_PROBE_STALLS: Final = "requests stalled by the packet loss self-test"
"""The name of a figure that a trial with packet loss records before its load begins."""

LAG_S: Final = 1.0
"""For this long after a fault, timeouts and samples may still show its effects."""

_TIMES: Final = 1.5
"""An event must be this many times as frequent as without faults to count as a fault's effect."""

_SLOWER: Final = 1.3
_SLOWER_S: Final = 0.0005
_REQUESTS_MIN: Final = 10

_STALLED_S: Final = 1.0
"""With the lab's usual client timeout, a request that takes this long would have failed."""

_CLOCK_SLACK_MS: Final = 10.0
_CLOCK_NOISE_S: Final = 0.5

_SIGNS_TOLD: Final = 3

_TROUBLE: Final = (
    "stand_ins_asked_total",
    "reads_unmet_total",
    "writes_unmet_total",
    "hints_stored_total",
    "exchanges_failed_total",
    "replies_late_total",
)
_HEDGING: Final = ("reads_rerouted_total", "writes_hedged_total", "coordinators_bypassed_total")
_MENDING: Final = (
    "exchange_keys_pulled_total",
    "exchange_keys_pushed_total",
    "move_keys_copied_total",
    "read_repairs_total",
)


class _Scene:
    """A trial, and the requests sent while no fault was active (`calm`), as a baseline.

    A fault that lasts for the whole trial counts as part of the baseline.
    """

    def __init__(self, trial: Trial) -> None:
        self.trial = trial
        self._operations = sorted(trial.operations, key=lambda operation: operation.invoked_s)
        self._invoked_s = [operation.invoked_s for operation in self._operations]
        spans = [possible_fault_span(fault, trial.head.duration_s) for fault in trial.head.faults]
        self._broken = merge_windows(span for span in spans if not self.is_all(span))
        self.calm = [o for o in self._operations if self.is_calm(o.invoked_s, o.returned_s)]
        self.lives: Sequence[ProcessSamples] = processes.samples_by_process(trial.samples)

    def is_calm(self, from_s: float, until_s: float) -> bool:
        """Whether no fault was active during that time, or shortly before."""
        later = bisect_left(self._broken, until_s, key=lambda span: span.from_s)
        return not later or self._broken[later - 1].until_s + LAG_S < from_s

    def is_all(self, span: Window) -> bool:
        """Whether the trial has at least `_REQUESTS_MIN` requests, all sent in `span`."""
        return len(self.asked(span)) == len(self._operations) >= _REQUESTS_MIN

    def asked(self, span: Window) -> Sequence[Operation]:
        """The requests that were sent in `span`."""
        first = bisect_left(self._invoked_s, span.from_s)
        return self._operations[first : bisect_right(self._invoked_s, span.until_s)]


@dataclass(frozen=True, kw_only=True)
class _Window:
    """One fault, with the samples and requests from the time when it was active."""

    scene: _Scene
    fault: RecordedFault
    span: Window

    @cached_property
    def samples(self) -> Sequence[ClusterSample]:
        """The samples taken during the fault, and shortly after."""
        until_s = self.span.until_s + LAG_S
        return [s for s in self.scene.trial.samples if self.span.from_s <= s.at_s <= until_s]

    @cached_property
    def asked(self) -> Sequence[Operation]:
        """The requests that were sent during the fault."""
        return self.scene.asked(self.span)

    @property
    def members(self) -> frozenset[str]:
        """All nodes."""
        return frozenset(self.scene.trial.head.nodes)

    @property
    def size(self) -> int:
        """How many nodes one cluster has; all regions have the same size."""
        return len(self.members) // len(set(map(region_of, self.members)))

    @property
    def ends(self) -> frozenset[str]:
        """The affected nodes and clients, including both ends of each affected link."""
        return frozenset(end for target in self.fault.targets for end in _ends(target))

    @property
    def nodes(self) -> frozenset[str]:
        """The nodes among `ends`, without the clients."""
        return self.ends & self.members

    @property
    def observers(self) -> frozenset[str]:
        """The nodes that should notice the fault: the ends of its links, or the nodes not hit."""
        is_of_links = any(len(_ends(target)) > 1 for target in self.fault.targets)
        return self.nodes if is_of_links else self.members - self.nodes


_Sign = Callable[[_Window], Numbers]
"""Looks for one effect of a fault. Returns the number that shows it, or an empty mapping."""


def check_fault_injection(trial: Trial) -> tuple[RuleOutcome, RuleOutcome]:
    """Check that the lab's tools passed their self-tests, and that every fault had an effect."""
    return check_probes(trial), check(trial)


def check(trial: Trial) -> RuleOutcome:
    """Check that each fault shows in the metrics or requests. The outcome is INVALID if not."""
    scene = _Scene(trial)
    felt = dict[str, float | None]()
    unfelt = []
    for fault in trial.head.faults:
        span = possible_fault_span(fault, trial.head.duration_s)
        window = _Window(scene=scene, fault=fault, span=span)
        signs = (sign(window) for sign in _SIGNS.get(fault.kind, ()))
        if sign := next(filter(None, signs), None):
            felt |= sign if len(felt) < _SIGNS_TOLD else {}
        else:
            when = f"{fault.kind}, {span.from_s:.1f} to {span.until_s:.1f} s"
            unfelt.append(
                f"fault {fault.description!r} ({when}) had no visible effect on any metric or"
                " request"
            )
    if trial.head.store is StoreKind.CLUSTER:  # other stores do not use every link
        unfelt += _silent_links(trial)
    return FAULTS_HAD_EFFECT.judge(trial, len(trial.head.faults), felt, unknown=unfelt)


def check_probes(trial: Trial) -> RuleOutcome:
    """Check that the self-tests (probes) of the lab's fault injection passed; INVALID if not."""
    probes = trial.head.probes
    failed = [f"self-test of {p.name} failed: {p.description}" for p in probes if not p.passed]
    if not probes and any(fault.kind in _OF_THE_NETWORK for fault in trial.head.faults):
        failed.append("network faults were injected without a self-test")
    names = ", ".join(probe.name for probe in probes)
    return SELF_TEST_PASSED.judge(trial, len(probes), unknown=failed, remark=names)


def _ends(target: str) -> tuple[str, ...]:
    """A target's node, or both ends of a link or direction: `n1`, `n1>n2`, `n1->n2 (replies)`."""
    return tuple(target.partition(" ")[0].replace("->", ">").split(">"))


# -- signs of a broken network -------------------------------------------------------------------


def _taken_for_down(window: _Window) -> Numbers:
    """A node considered another one down."""
    count, node = _lowest(window, "up")
    return {f"nodes_up_for_{node}": count} if count < window.size else {}


def _disconnected(window: _Window) -> Numbers:
    count, node = _lowest(window, "peers_connected")
    return {f"peers_connected_to_{node}": count} if count < window.size - 1 else {}


def _lagged(window: _Window) -> Numbers:
    """A region's replication lag exceeded half of the fault's duration, and `LAG_S`."""
    told = [
        metrics.get("region_lag_seconds", 0.0)
        for s in window.samples
        for metrics in s.nodes.values()
    ]
    is_sign = max(told, default=0.0) > max(LAG_S, (window.span.until_s - window.span.from_s) / 2)
    return {"region_lag_s": max(told)} if is_sign else {}


def _lowest(window: _Window, figure: str) -> tuple[float, str]:
    """The lowest value of a metric on the nodes that should notice the fault, and that node."""
    told = [
        (figures[figure], node)
        for sample in window.samples
        for node, figures in sample.nodes.items()
        if node in window.observers and figure in figures
    ]
    return min(told, default=(math.inf, ""))


def _in_trouble(window: _Window) -> Numbers:
    """Requests between nodes failed more often than without faults."""
    return _rose(window.scene, window.span, _TROUBLE, "failed_requests_between_nodes")


def _hedged_more(window: _Window) -> Numbers:
    """More requests were routed around a straggler, which can hide a fault from every client."""
    return _rose(window.scene, window.span, _HEDGING, "hedged_requests")


def _rose(scene: _Scene, span: Window, names: Sequence[str], sign: str) -> Numbers:
    """Return `{sign: rise}` if the counters `names` rose faster in `span` than without faults."""
    rise = 0.0
    seconds = 0.0
    calm_rise = 0.0
    calm_seconds = 0.0
    for life in scene.lives:
        for from_s, until_s, growth in processes.counter_growth_per_interval(life, names):
            if until_s >= span.from_s and from_s <= span.until_s + LAG_S:
                rise += growth
                seconds += until_s - from_s
            elif scene.is_calm(from_s, until_s):
                calm_rise += growth
                calm_seconds += until_s - from_s
    usual = calm_rise / calm_seconds * seconds if calm_seconds else 0.0
    return {sign: rise} if rise > _TIMES * usual else {}


def _failed_more(window: _Window) -> Numbers:
    """A larger share of the clients' requests failed than without faults."""
    calm = window.scene.calm
    asked = window.asked
    failed = sum(not operation.is_answered for operation in asked)
    failed_calm = sum(not operation.is_answered for operation in calm)
    usual = failed_calm / len(calm) * len(asked) if calm else 0.0
    return {"failed_requests": failed} if failed > _TIMES * usual else {}


def _slower(window: _Window) -> Numbers:
    """Requests took longer: all of them, or those of a node or client at a broken link."""
    for end in ("", *sorted(window.ends)):
        calm = [o.latency_s for o in window.scene.calm if _concerns(o, end)]
        asked = [o.latency_s for o in window.asked if _concerns(o, end)]
        if min(len(calm), len(asked)) < _REQUESTS_MIN:
            continue
        for percent in (50, 90):
            usual_s, now_s = (
                quantiles(latencies_s, n=10)[percent // 10 - 1] for latencies_s in (calm, asked)
            )
            if now_s > usual_s * _SLOWER and now_s > usual_s + _SLOWER_S:
                where = end and f"_at_{end}"
                return {f"rise_of_p{percent}_latency{where}_ms": 1000 * (now_s - usual_s)}
    return {}


def _stalled(window: _Window) -> Numbers:
    """Some requests succeeded only after `_STALLED_S`, which none did without faults.

    Time for which the machine delayed the lab itself is no evidence of a fault.
    """
    limit_s = _STALLED_S + window.scene.trial.head.figures.get(LATE, 0.0)
    calm, stalled = (
        sum(
            request.is_answered and request.returned_s - request.invoked_s > over_s
            for request in requests
        )
        for requests, over_s in ((window.scene.calm, _STALLED_S), (window.asked, limit_s))
    )
    return {"stalled_requests": stalled} if stalled and window.scene.calm and not calm else {}


def _concerns(operation: Operation, end: str) -> bool:
    """Whether a request involves this node or client; "" matches all."""
    return end in ("", operation.node, operation.client, operation.client.partition(".")[0])


def _probed(window: _Window) -> Numbers:
    """Accept a passed self-test as evidence of a fault that lasts for the whole trial.

    Such a fault leaves no fault-free time to compare with.
    """
    kind = window.fault.kind
    probes = window.scene.trial.head.probes
    passed = sum(probe.passed and kind in probe.name.lower() for probe in probes)
    return {f"probes_of_{kind}": passed} if passed and window.scene.is_all(window.span) else {}


def _loss_probed(window: _Window) -> Numbers:
    """Accept the trial's self-test as evidence of packet loss.

    Light loss may hit no packet, or only those that no quorum waits for, and no metric counts them.
    """
    stalls = window.scene.trial.head.figures.get(LOSS_PROBE_STALLS)
    return {"stalls_in_the_packet_loss_self_test": stalls} if stalls else {}


def _silent_links(trial: Trial) -> Iterator[str]:
    """Describe each faulted link that never carried a byte, which means that it is bypassed."""
    known = [sample.link_bytes for sample in trial.samples if sample.link_bytes]
    nodes = frozenset(trial.head.nodes)
    targets = {_ends(target) for fault in trial.head.faults for target in fault.targets}
    if not known:
        return
    for ends in sorted(targets):
        link = ">".join(ends)
        if len(ends) == 2 and nodes.issuperset(ends) and not known[-1].get(link):
            yield (
                f"{link} was targeted by a fault but never carried any data: traffic is"
                " bypassing it"
            )


# -- signs of a broken process -------------------------------------------------------------------


def _ended(window: _Window) -> Numbers:
    """A sample saw that the process had exited."""
    states = (sample.states.get(node) for sample in window.samples for node in window.nodes)
    exited = sum(state in ("stopped", "died") for state in states)
    return {"samples_of_an_exited_process": exited} if exited else {}


def _started_anew(window: _Window) -> Numbers:
    samples = window.scene.trial.samples
    for node in sorted(window.nodes):
        seen = [(s.at_s, s.nodes[node]) for s in samples if node in s.nodes]
        before = [figures for at_s, figures in seen if at_s <= window.span.from_s]
        after = [figures for at_s, figures in seen if at_s > window.span.from_s]
        if before and any(processes.is_other_process(before[-1], figures) for figures in after):
            return {f"restarts_of_{node}": 1}
    return {}


def _kept_waiting(window: _Window) -> Numbers:
    """All requests sent to the node in the first half of its pause waited until the pause ended."""
    from_s, until_s = certain_fault_span(window.fault, window.span.until_s)
    early = window.scene.asked(Window(from_s, (from_s + until_s) / 2))
    waits = [request.returned_s >= until_s for request in early if request.node in window.nodes]
    return {"requests_that_waited": len(waits)} if waits and all(waits) else {}


def _refused(window: _Window) -> Numbers:
    return _rose(window.scene, window.span, ["commits_failed_total"], "failed_commits")


def _flushed_slower(window: _Window) -> Numbers:
    """The node's disk commits took longer. A quorum can hide that from all clients."""
    scene = window.scene
    calm = [sample for sample in scene.trial.samples if scene.is_calm(sample.at_s, sample.at_s)]
    slow = [sample for sample in window.samples if sample.at_s <= window.span.until_s]
    for node in sorted(window.nodes):
        usual_s, now_s = (
            median(
                [sample.nodes.get(node, {}).get("commit_delay_seconds", 0) for sample in samples]
                or [0]
            )
            for samples in (calm, slow)
        )
        if now_s > usual_s * _SLOWER and now_s > usual_s + _SLOWER_S:
            return {f"rise_of_flush_time_at_{node}_ms": 1000 * (now_s - usual_s)}
    return {}


def _new_disk_known(window: _Window) -> Numbers:
    """The placement epoch rose, as it does when the cluster registers a node's new disk."""
    later = window.span._replace(until_s=window.scene.trial.head.duration_s)
    return _rose(window.scene, later, ["placement_epoch"], "new_placements_learnt")


def _rebuilt(window: _Window) -> Numbers:
    """Keys were seen to be missing from the wiped node, or to be repaired."""
    later = [s for s in window.scene.trial.samples if s.at_s > window.span.from_s]
    divergent = max((sample.divergent or 0 for sample in later), default=0)
    if divergent:
        return {"keys_missing_on_a_primary": divergent}
    until_the_end = Window(window.span.from_s, window.scene.trial.head.duration_s)
    return _rose(window.scene, until_the_end, _MENDING, "keys_repaired")


# -- signs of a wrong clock ----------------------------------------------------------------------


class _Stamp(NamedTuple):
    """The timestamp of a value that a replica held in the end.

    Attributes:
        at_s: when it was written, by the lab's clock.
        off_ms: the node's clock minus the lab's.
        doubt_ms: the uncertainty of that, from the request's duration.
    """

    node: str
    at_s: float
    off_ms: float
    doubt_ms: float


def _clock_reported(window: _Window) -> Numbers:
    """The node itself measured that its clock is off from the cluster's time."""
    for sample in window.samples:
        for node in sorted(window.nodes):
            offset_s = sample.nodes.get(node, {}).get("clock_offset_seconds", 0.0)
            if abs(offset_s) > _CLOCK_NOISE_S:
                return {f"clock_offset_of_{node}_s": offset_s}
    return {}


def _clock_differs(window: _Window) -> Numbers:
    """Values written through the node have timestamps that are off from the others."""
    trial = window.scene.trial
    wrong = {node for f in trial.head.faults if f.kind == "clock" for node in f.targets}
    stamps = list(_stamps(trial))
    # A node may raise a timestamp above that of an earlier value, but never lowers one.
    usual_ms = min((s.off_ms + s.doubt_ms for s in stamps if s.node not in wrong), default=None)
    if usual_ms is None:
        return {}
    for stamp in stamps:
        off_ms = stamp.off_ms - usual_ms
        is_then = window.span.from_s <= stamp.at_s <= window.span.until_s
        if (
            stamp.node in window.nodes
            and is_then
            and abs(off_ms) > stamp.doubt_ms + _CLOCK_SLACK_MS
        ):
            return {f"clock_offset_of_{stamp.node}_s": off_ms / 1000}
    return {}


def _stamps(trial: Trial) -> Iterator[_Stamp]:
    """The timestamps of the acknowledged values that replicas held in the end.

    If some are in buckets with siblings, only those are used.
    """
    held = {
        ((state.bucket, state.key), value.text): value.modified_at_ms
        for state in trial.final
        for value in state.values
        if not value.deleted
    }
    siblings = {mode.name for mode in trial.head.modes if mode.conflicts is Conflicts.SIBLINGS}
    stamped = [
        operation
        for operation in trial.operations
        if operation.action is Action.PUT
        and operation.outcome is RequestOutcome.OK
        and (operation.bucket_and_key, operation.written) in held
    ]
    plain = [operation for operation in stamped if operation.mode in siblings]
    for operation in plain or stamped:
        at_s = (operation.invoked_s + operation.returned_s) / 2
        yield _Stamp(
            node=operation.node,
            at_s=at_s,
            off_ms=held[operation.bucket_and_key, operation.written or ""] - 1000 * at_s,
            doubt_ms=500 * (operation.returned_s - operation.invoked_s),
        )


_OF_THE_NETWORK: Final = frozenset({"cut", "latency", "loss", "bandwidth", "torn", "reset"})

# Higher latency is no evidence of a cut: a busy machine often causes it without one.
_SIGNS: Final[Mapping[str, Sequence[_Sign]]] = {
    "cut": (_taken_for_down, _disconnected, _lagged, _failed_more, _in_trouble),
    "latency": (_slower, _in_trouble, _hedged_more, _stalled, _probed),
    "loss": (_slower, _in_trouble, _hedged_more, _stalled, _loss_probed),
    "slow-disk": (_flushed_slower, _slower, _in_trouble, _hedged_more),
    "bandwidth": (_slower, _in_trouble, _hedged_more, _failed_more, _probed),
    "torn": (_failed_more, _disconnected, _in_trouble, _slower, _probed),
    "reset": (_failed_more, _disconnected, _in_trouble, _probed),
    "kill": (_started_anew, _ended, _taken_for_down),
    # The lab's own record of a pause proves nothing: nodes or clients must have noticed it.
    "pause": (_taken_for_down, _failed_more, _in_trouble, _hedged_more, _kept_waiting),
    "wipe": (_rebuilt, _new_disk_known),
    "full": (_refused,),
    "clock": (_clock_differs, _clock_reported),
}
