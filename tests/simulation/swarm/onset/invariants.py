"""Checks availability from the first moment of a fault, and that it costs no safety."""

from collections import Counter

from dynamo.core.ids import Key
from tests.simulation.support.checks import Outcome, Violation
from tests.simulation.swarm.conditions import register
from tests.simulation.swarm.onset.workloads import (
    Consistent,
    HttpSet,
    LastWriteWins,
    RedisString,
    Session,
)
from tests.simulation.swarm.parts.faults import BusyDisks, LinkFault, Pause, PowerOff, SlowNode

DEADLINE_S, CONSENSUS_DEADLINE_S = 0.3, 0.5
GRACE_S = 1.0
MAJORITY = 2
CALM_HINTS_PER_WRITE_MAX = 0.05
CLOCK_RESOLUTION_MS = 2
UNPROBED_FORWARDING_S = 0.005
"""As the manual states, a write forwarded this soon after a failure counts as in flight."""


class Invariants:
    """Collects the violations of one simulation, and counts what was checked."""

    def __init__(self, skew_ms, fault, forwards, hint_requests):
        self._skew_ms, self._fault, self._forwards = skew_ms, fault, forwards
        self._is_calm = isinstance(fault, BusyDisks)
        self._only_delays_messages = isinstance(fault, SlowNode)
        # The affected nodes stop replying promptly, without closing their connections.
        self._silences_nodes = isinstance(fault, Pause | PowerOff | LinkFault)
        self._hint_requests = hint_requests
        self.violations, self.counts = [], Counter()

    def check_availability(self, workload):
        """Every request succeeds. Unless all nodes are busy, it also meets its deadline."""
        kind, histories = type(workload).__name__, workload.histories
        uses_consensus = workload.needs_majority and workload.has_one_coordinator
        deadline_s = CONSENSUS_DEADLINE_S if uses_consensus else DEADLINE_S
        for requests in zip(*(history.requests for history in histories), strict=True):
            parts = [*zip(histories, requests, strict=True)]
            exemptions = [self._exemption(workload, *part) for part in parts]
            # A bulk response waits for its slowest key.
            has_deadline = not self._is_calm and not any(exemptions)
            has_deadline &= not any(self._waits_for_slow_primary(workload, *part) for part in parts)
            has_grace = any(self._may_wait_for_majority(workload, *part) for part in parts)
            self.counts["allowed the grace period"] += has_grace
            limit_s = deadline_s + GRACE_S if has_grace else deadline_s
            for (history, request), exemption in zip(parts, exemptions, strict=True):
                self.counts["writes"] += request.verb != "get"
                self.counts[f"exempt: {exemption}" if exemption else f"guaranteed {kind}"] += 1
                if not exemption and not request.succeeded:
                    self._report(f"unavailable {kind}", history, request)
                elif has_deadline and request.ended_s - request.began_s > limit_s:
                    self._report(f"late {kind}", history, request)

    def _may_wait_for_majority(self, workload, history, request):
        """Whether a sloppy request could lose data, and depends on unresponsive nodes.

        Those are most of its primaries, or a holder that a replica has asked for the key's hints.
        """
        fault = self._fault
        # A Redis GET cannot know in advance that its key holds a counter.
        is_redis_read = isinstance(workload, RedisString) and request.verb == "get"
        could_lose_data = not workload.merges or request.is_blind_delete or is_redis_read
        if workload.needs_majority or not could_lose_data:
            return False
        if not self._silences_nodes or request.ended_s < fault.began_s:
            return False
        key = Key(*workload.bucket, history.name.encode())
        asked = self._hint_requests.asked_during(key, request)
        if any(holder not in fault.responsive_from(replica) for replica, holder in asked):
            return True
        nodes = {request.node}.union(*self._hops(workload, history, request))
        return any(
            len(history.primaries & fault.responsive_from(node)) < MAJORITY for node in nodes
        )

    def _hops(self, workload, history, request):
        return self._forwards.hops_during(Key(*workload.bucket, history.name.encode()), request)

    def _waits_for_slow_primary(self, workload, history, request):
        """Whether a request must succeed, but needs a primary that is slow and still responding."""
        if not self._only_delays_messages:
            return False
        if workload.needs_majority and workload.has_one_coordinator:
            hops = [(request.node, history.first_primary), *self._hops(workload, history, request)]
            return any(
                coordinator not in self._fault.responsive_from(source)
                or len(history.primaries & self._fault.responsive_from(coordinator)) < MAJORITY
                for source, coordinator in hops
            )
        reads = request.verb == "get" or request.is_blind_delete
        reads |= isinstance(workload, HttpSet | RedisString)
        responsive = history.primaries & self._fault.responsive_from(request.node)
        if reads and isinstance(workload, Session) and len(responsive) < MAJORITY:
            # The slow primaries can have acknowledged a write of the session among themselves.
            slow = history.primaries - responsive
            earlier_requests = history.requests[: request.number]
            writes = (earlier for earlier in earlier_requests if earlier.verb != "get")
            if any(slow <= self._fault.responsive_from(write.node) for write in writes):
                return True
        return reads and not responsive

    def _was_preempted(self, workload, history, request):
        """Whether a Paxos write lost its term at a coordinator that was slow to reach its peers."""
        if not self._only_delays_messages or "coordinator changed" not in request.error:
            return False
        return any(
            len(history.primaries & self._fault.responsive_from(target)) < MAJORITY
            for _, target in self._hops(workload, history, request)
        )

    def _exemption(self, workload, history, request):
        """Why the guarantee does not cover a request, or None if it does."""
        fault = self._fault
        responsive = history.primaries & fault.responsive_from(request.node)
        if self._was_preempted(workload, history, request):
            return "coordinator without a majority was replaced"
        if request.ended_s < fault.began_s or responsive == history.primaries:
            return None
        if workload.needs_majority and len(responsive) < MAJORITY:
            return "no majority"
        hops = self._hops(workload, history, request)
        is_affected = any(target not in fault.responsive_from(source) for source, target in hops)
        is_in_flight = request.began_s <= fault.began_s + UNPROBED_FORWARDING_S
        if request.verb != "get" and is_in_flight and is_affected:
            return "write in flight"
        if responsive or not (request.verb == "get" or request.is_blind_delete):
            return None
        if self._only_delays_messages:
            return None
        if isinstance(workload, Session) and history.requests[0].began_s <= fault.began_s:
            return "session's version is unreachable"
        # That workload's bucket has the default policy, whose deletes must read a primary.
        if request.is_blind_delete and workload.bucket == LastWriteWins.bucket:
            is_refused = request.status == 503 and request.outcome is Outcome.FAILED
            return "values to delete are unreachable" if is_refused else None
        return None

    def check_safety(self, workload):
        """Check every read. Each key's last request must be a read after the cluster recovered."""
        is_fresh = self._is_calm or workload.needs_majority or isinstance(workload, Session)
        model = {
            "merges": workload.merges,
            "skew_s": (self._skew_ms + CLOCK_RESOLUTION_MS) / 1000,
            "deletes_see_all": is_fresh,
            "deletes_spare_unseen": isinstance(workload, RedisString) and not is_fresh,
        }
        for history in workload.histories:
            final = history.requests[-1]
            if not final.succeeded:
                self._report("unreadable after recovery", history, final)
            for read in history.reads:
                rules = {*history.check_values(read)}
                if read is final:
                    rules.update(history.check_freshness(read, **model))
                elif is_fresh and any(history.check_freshness(read, **model)):
                    rules.add("stale")
                for rule in sorted(rules):
                    self._report(rule, history, read)
            if isinstance(workload, Consistent):
                calls = [*map(_as_register_call, history.requests)]
                for rule, text in register.broken_rules(calls, error_s=0):
                    self.violations.append(Violation(rule=rule, key=history.name, text=text))

    def check_hints(self, hints):
        """A cluster that is merely busy sends few writes to stand-ins."""
        writes = self.counts["writes"]
        if self._is_calm and hints > writes * CALM_HINTS_PER_WRITE_MAX:
            text = f"{writes} writes left {hints} hints during {self._fault.name}"
            self.violations.append(Violation(rule="hedging storm", key="*", text=text))

    def _report(self, rule, history, request):
        context = (
            f"{self._fault.name} began at {self._fault.began_s:.3f} s;"
            f" primaries {sorted(history.primaries)},"
            f" responsive {sorted(self._fault.responsive_from(request.node))}"
        )
        text = "\n    ".join(map(str, [request, context, *history.requests]))
        self.violations.append(Violation(rule=rule, key=history.name, text=text))


def _as_register_call(request):
    shown = register.MISSING
    if request.values:
        shown = register.Version(request.values[0], context=request.context)
    return register.Call(
        verb=request.verb,
        how=request.verb,
        node=request.node,
        began_s=request.began_s,
        ended_s=request.applied_by_s,
        value=request.number if request.verb == "put" else None,
        expects=request.basis.context if request.basis else None,
        outcome=request.outcome,
        status=request.status,
        shown=shown,
    )
