"""Checks that a fault of whole machines has the same outcome as with one node per machine.

Each key is written once and deleted at most once, so no later write can mask a missing copy.
"""

from collections import Counter

from dynamo.core.ids import Key
from tests.simulation.support.checks import Violation
from tests.simulation.support.restoring import states_in
from tests.simulation.swarm.engine.guarantees import DETECTION_S
from tests.simulation.swarm.machines.disks import copies_of, failures_to_hide, has_sibling
from tests.simulation.swarm.machines.workloads import (
    promised_copies,
    replica_count,
    required_replies,
)
from tests.simulation.swarm.onset.workloads import RedisString


class Invariants:
    """Collects the violations of one simulation, and counts what was checked."""

    def __init__(self, world, members, plan):
        self._world = world
        self._members = members
        self._plan = plan
        self._histories = {}
        self._reduced_writes = set()
        self.violations = []
        self.counts = Counter()

    def check_response(self, workload, fault, *, counts_machines):
        """Check a workload's latest request, at the moment of its response."""
        n = replica_count(workload, self._plan)
        for history in workload.histories:
            key = Key(*workload.bucket, history.name.encode())
            self._histories[key] = history
            request = history.requests[-1]
            if counts_machines:
                self._check_availability(workload, history, fault, n)
            if not request.succeeded:
                continue
            if request.verb == "get":
                self._check_read(workload, history)
            elif _has_stored(workload, request):
                promised = promised_copies(workload, request, n)
                if promised <= n // 2:
                    self._reduced_writes.add(request)
                    self.counts["machines: warned of reduced durability"] += 1
                if counts_machines:
                    self._check_copies(key, history, promised)

    def _check_copies(self, key, history, promised):
        verb = history.requests[-1].verb
        self.counts[f"machines: {verb} checked on the disks"] += 1
        needed = min(promised, len(self._members.data_nodes))
        copies = copies_of(self._world, key, is_delete=verb == "delete")
        detail = f"needs {needed} machines, and has {copies}"
        if len({self._members.machine_of(copy.holder) for copy in copies}) < needed:
            self._report("too few machines", history, detail)
        elif failures_to_hide(copies, self._members.machine_of) < needed:
            self._report("one machine hides two copies", history, detail)

    def _check_read(self, workload, history):
        read = history.requests[-1]
        rules = {*history.check_values(read)}
        if workload.needs_majority:
            rules.update(history.check_freshness(read, merges=True, skew_s=0, deletes_see_all=True))
        for rule in sorted(rules):
            self._report(rule, history)

    def _check_availability(self, workload, history, fault, n):
        """With one faulty machine, the others serve every quorum they can, and it forms none."""
        request = history.requests[-1]
        if len(fault.machines) > 1 or request.began_s <= fault.began_s:
            return
        needed = required_replies(workload, request, n)
        if request.node in fault.victims:
            if fault.is_partition and min(needed, len(self._members.data_nodes)) > 1:
                self.counts["machines: request must fail"] += 1
                if request.succeeded:
                    self._report("quorum on an isolated machine", history)
            return
        if request.is_blind_delete:
            needed = max(needed, n // 2 + 1)
        is_detected = request.began_s >= fault.began_s + DETECTION_S
        is_staying = any(request.node in nodes for nodes in self._members.data_nodes.values())
        is_serving = is_staying or self._world.machines[request.node].is_serving
        if is_detected and is_serving and needed <= self._usable_machines(workload, fault, n):
            self.counts["machines: request must succeed"] += 1
            if not request.succeeded:
                self._report(f"unavailable {type(workload).__name__}", history)

    def _usable_machines(self, workload, fault, n):
        machines = self._members.data_nodes
        if workload.needs_majority:
            return min(n, len(machines)) - 1
        return sum(1 for nodes in machines.values() if {*nodes} - {*fault.victims})

    def check_dump(self, dump):
        """A dump reflects every acknowledged write, whatever the setting is or was.

        No request may be in progress. A dump that names gaps may lack writes with a lowered W.
        """
        _, pages = dump
        has_gaps = any(page.gaps for page in pages)
        self.counts[f"machines: dump {'without some' if has_gaps else 'of all'} nodes"] += 1
        states = states_in(dump)
        for key, history in self._histories.items():
            write = [request for request in history.requests if request.verb != "get"][-1]
            if not write.succeeded or (has_gaps and write in self._reduced_writes):
                continue
            is_live = key in states and has_sibling(states[key], deleted=False)
            if write.verb == "put" and not is_live:
                self._report("dump lacks a write", history)
            elif write.replaces and is_live:
                self._report("dump lacks a delete", history)

    def _report(self, rule, history, detail=""):
        lines = [f"primaries {sorted(history.primaries)} {detail}", *map(str, history.requests)]
        self.violations.append(Violation(rule=rule, key=history.name, text="\n    ".join(lines)))


def _has_stored(workload, write):
    """Whether a successful write stored anything. The history omits the count that DEL returns."""
    is_redis_delete = isinstance(workload, RedisString) and write.verb == "delete"
    return write.status not in (404, 412) and not is_redis_delete
