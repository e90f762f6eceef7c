"""Sequential clients that write during a fault, and depend on that write soon after it."""

from tests.simulation.support.checks import Violation
from tests.simulation.swarm.healing.workloads import ACCUMULATING, RemovesLatestMember
from tests.simulation.swarm.onset.workloads import RedisString


class HealingClient:
    """Sends one request at a time, and knows the result that each of them must have.

    Attributes:
        is_certain: false after a write with an unknown outcome or a wrong result. The client then
            sends nothing more.
    """

    def __init__(self, world, workload, script):
        self._world = world
        self._script = script
        self._rng = world.rng(f"client/{workload.histories[0].name}")
        self._expected = set()
        self._is_context_current = False
        self.workload = workload
        self.is_certain = True
        self.violations = []

    async def prepare(self):
        """Store an initial value and read its context. Some keys start out missing instead."""
        if self._rng.random() < 0.5:
            await self._send_and_check("put")
            await self._send_and_check("get")

    async def write_during_fault(self, nodes):
        """Send a write that does not read first, so that the fault cannot change its effect."""
        if not self.is_certain:
            return
        sends_contexts = not isinstance(self.workload, (RedisString, *ACCUMULATING))
        can_delete = sends_contexts and self._has_context
        verb = "delete" if can_delete and self._rng.random() < 0.3 else "put"
        requests = await self._send(verb, nodes, has_context=self._has_context)
        if all(request.succeeded for request in requests):
            self._apply(requests[0])
        else:
            self.is_certain = False

    async def check(self):
        """Run the script, and read its result. A delete in a script sends no context."""
        for verb in self._script.split():
            await self._send_and_check(verb)
        if verb != "get":
            await self._send_and_check("get")

    async def check_after_handoff(self):
        await self._send_and_check("get", stale_rule="wrong value after handoff")

    @property
    def _serving_nodes(self):
        return [name for name in self._world.names if self._world.machines[name].is_serving]

    @property
    def _has_context(self):
        return self._is_context_current and bool(self._expected)

    async def _send(self, verb, nodes, *, has_context):
        self.workload.context_share = 1.0 if has_context else 0.0
        await self.workload.send(self._rng.choice(nodes), verb)
        self._is_context_current = verb == "get"
        return [history.requests[-1] for history in self.workload.histories]

    async def _send_and_check(self, verb, stale_rule="stale read"):
        if not self.is_certain:
            return
        has_context = verb == "put" and self._has_context
        requests = await self._send(verb, self._serving_nodes, has_context=has_context)
        for history, request in zip(self.workload.histories, requests, strict=True):
            if not request.succeeded:
                self._report("failed request", history)
            elif verb == "get" and sorted(request.values) != sorted(self._expected):
                self._report(stale_rule, history)
            elif not self._has_right_status(request):
                self._report(f"wrong result of {verb}", history)
        self._apply(requests[0])

    def _has_right_status(self, request):
        exists = bool(self._expected)
        if request.verb == "create":
            return (request.status == 412) == exists
        if request.verb in ("replace", "touch"):
            return (request.status in (200, 204)) == exists
        return True

    def _apply(self, request):
        """Update the expected values with the effect of an acknowledged request."""
        workload = self.workload
        if request.verb in ("get", "touch") or request.status == 412:
            return
        if request.verb == "delete" and isinstance(workload, RemovesLatestMember):
            self._expected.discard(workload.latest_member)
        elif request.verb == "delete":
            self._expected.clear()
        elif isinstance(workload, ACCUMULATING):
            self._expected.add(request.number)
        elif workload.merges and not isinstance(workload, RedisString):
            self._expected = self._expected - {*request.replaces} | {request.number}
        else:
            self._expected = {request.number}

    def _report(self, rule, history):
        self.is_certain = False
        lines = [
            f"{type(self.workload).__name__} expected {sorted(self._expected)}",
            f"first primaries {sorted(history.primaries)}",
            *map(str, history.requests),
        ]
        self.violations.append(Violation(rule=rule, key=history.name, text="\n    ".join(lines)))
