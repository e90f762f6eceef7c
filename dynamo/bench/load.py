"""Manages the connections of the load generator, and ends requests that get no answer in time."""

import asyncio
import ssl
from collections.abc import Sequence
from contextlib import suppress

from dynamo.bench.connection import BenchConnection, PhaseState
from dynamo.bench.plan import BenchPlan
from dynamo.bench.requests import BenchRequestEncoder
from dynamo.bench.schedule import TICK_S, OpenLoop

DIAL_S = 1.0
"""The time limit for connecting; then the connection tries another node."""

DIALS_MAX = 256
"""The most concurrent connection attempts per node.

Thousands would overflow the node's listen backlog, and time out together.
"""

SENDS_MAX = 64
"""The most requests that the open-loop sender issues before it yields to read answers."""

CLOSE_S = 1.0
"""The time limit for closing a connection, which normally takes one event loop iteration."""

SWEEP_S = 0.05
"""The interval of checks for overdue requests."""

SWEPT_PER_S_MAX = 10_000
"""The most connections checked for timeouts per second. This many checks use 1 % of a core.

With more connections, the checks are further apart than `SWEEP_S`.
"""


REST_S_MIN = 0.1
REST_S_MAX = 2.0
"""The longest backoff after a node fails. The backoff doubles with each failure in a row."""


class NodeSelector:
    """Decides which node a connection dials: its first choice, `home`, or else another one.

    A connection that stayed with a dead node would measure nothing. One that never went back to
    `home` would put no load on that node after it has recovered.
    """

    def __init__(self, *, nodes: int, home: int) -> None:
        self.home = home
        self._order = [(home + step) % nodes for step in range(nodes)]
        self._paused_until_s = [0.0] * nodes
        self._pause_s = [REST_S_MIN] * nodes

    def pick_node(self, now_s: float) -> tuple[int, float]:
        """The node to dial next, and the seconds to wait before that.

        The wait is 0 unless every node is in backoff after a failure.
        """
        node = min(self._order, key=lambda node: max(0.0, self._paused_until_s[node] - now_s))
        return node, max(0.0, self._paused_until_s[node] - now_s)

    def record_failure(self, node: int, now_s: float) -> None:
        """Back off from a node that failed, and double its next backoff."""
        self._paused_until_s[node] = now_s + self._pause_s[node]
        self._pause_s[node] = min(REST_S_MAX, self._pause_s[node] * 2)

    def record_success(self, node: int) -> None:
        """Reset the backoff of a node that answered."""
        self._pause_s[node] = REST_S_MIN

    def should_return_to_first_choice(self, node: int, now_s: float) -> bool:
        """Whether a connection to `node` should go back to its first choice."""
        return node != self.home and now_s >= self._paused_until_s[self.home]


class PhaseConnectionRunner:
    """Runs all connections during one phase of a run: the preload or the load."""

    def __init__(
        self, plan: BenchPlan, phases: Sequence[PhaseState], kind: type[BenchConnection]
    ) -> None:
        """`phases` has one state shared by all nodes, or one per node if each has its own keys."""
        self._plan = plan
        self._phases = phases
        self._phase = phases[0]  # for the clock, schedule and tally, which all states share
        self._kind = kind
        has_tls = any(node.scheme == "https" for node in plan.nodes)
        self._tls = plan.credentials.tls or (ssl.create_default_context() if has_tls else None)
        self._dials = [asyncio.Semaphore(DIALS_MAX) for _ in plan.nodes]
        self.sweep_s = max(SWEEP_S, plan.connections / SWEPT_PER_S_MAX)
        self._requests = [BenchRequestEncoder(plan, node) for node in plan.nodes]
        self._up: dict[BenchConnection, tuple[NodeSelector, int]] = {}

    @property
    def is_busy(self) -> bool:
        """Whether any request waits for its answer."""
        return any(connection.sent_s is not None for connection in self._up)

    async def run(self) -> None:
        """Apply the load until cancelled."""
        async with asyncio.TaskGroup() as group:
            for number in range(self._plan.connections):
                home = number % len(self._plan.nodes)
                route = NodeSelector(nodes=len(self._plan.nodes), home=home)
                group.create_task(self._run_connection(route))
            group.create_task(self._sweep())
            if isinstance(self._phase.pace, OpenLoop):
                group.create_task(self._send_due())

    async def _run_connection(self, route: NodeSelector) -> None:
        """Keep up one connection, and dial again whenever it ends."""
        while True:
            node, wait_s = route.pick_node(self._phase.now_s())
            await asyncio.sleep(wait_s)
            connection = await self._dial(node, self._phases[route.home % len(self._phases)])
            if connection is None:
                route.record_failure(node, self._phase.now_s())
                continue
            self._up[connection] = (route, node)
            try:
                await connection.ended.wait()
                if connection.has_worked:
                    route.record_success(node)
                if not connection.left:
                    route.record_failure(node, self._phase.now_s())
            finally:
                connection.close()
                del self._up[connection]
                with suppress(TimeoutError):
                    async with asyncio.timeout(CLOSE_S):
                        await connection.ended.wait()

    async def _dial(self, node: int, phase: PhaseState) -> BenchConnection | None:
        address = self._plan.nodes[node]
        connection = self._kind(phase, self._requests[node])
        try:
            async with self._dials[node], asyncio.timeout(min(DIAL_S, self._plan.timeout_s)):
                await asyncio.get_running_loop().create_connection(
                    lambda: connection,
                    address.host,
                    address.port,
                    ssl=self._tls if address.scheme == "https" else None,
                )
        except OSError as error:
            # Call `connection_lost` here, because uvloop does not call it for a connection that
            # completes just after the timeout.
            connection.connection_lost(error)
            self._phase.tally.dials_failed[_failure_reason(error)] += 1
            return None
        return connection

    async def _sweep(self) -> None:
        """Regularly end overdue requests, and return connections to their first choice of node."""
        while True:
            now_s = self._phase.now_s()
            for connection, (route, node) in self._up.items():
                connection.leave = route.should_return_to_first_choice(node, now_s)
                sent_s = connection.sent_s
                if sent_s is not None and now_s - sent_s > self._plan.timeout_s:
                    connection.abort_request("timeout")
                elif connection.leave and sent_s is None:
                    connection.close()
            self._phase.tally.merge_into_histogram()
            await asyncio.sleep(self.sweep_s)

    async def _send_due(self) -> None:
        """In an open loop, send due requests on idle connections."""
        while True:
            now_s = self._phase.now_s()
            pause_s = 0.0
            for _ in range(SENDS_MAX):
                if not self._phase.idle or (began_s := self._phase.pace.next(now_s)) is None:
                    pause_s = TICK_S
                    break
                self._phase.idle.pop().send_next_request(began_s, now_s)
            await asyncio.sleep(pause_s)


def _failure_reason(error: OSError) -> str:
    if isinstance(error, TimeoutError):
        return "timeout"
    if isinstance(error, ssl.SSLCertVerificationError):
        return "certificate not trusted (--ca-file)"
    if isinstance(error, ssl.SSLError):
        return "no TLS"
    return "refused" if isinstance(error, ConnectionRefusedError) else "unreachable"
