"""Serves simulated nodes on real ports, to an application that runs on real time.

The nodes and the application take turns, so that machine load does not affect the result:

1. While any application thread is runnable, virtual time is stopped.
2. Once all threads are blocked, the data that they sent is delivered to the nodes in a fixed order.
3. While a reply depends only on the nodes, virtual time races ahead until the next reply.
4. Otherwise the application is sleeping or waiting for a timeout, and virtual time follows real
   time.
"""

import asyncio
import math
import select
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from itertools import count
from multiprocessing.connection import Connection
from typing import Any, Final

from chaos.errors import LabError
from chaos.simulation.application import Application
from chaos.simulation.patched_stdlib import replace_attribute
from chaos.simulation.world import EPOCH_MS, until
from chaos.system.processes import are_all_threads_waiting
from chaos.testing.runs.cases import FaultCase, RunResult
from chaos.testing.runs.forks import is_readable, read_real_clock_s
from chaos.testing.runs.injector import FaultInjector
from chaos.testing.runs.ports import ClientPorts, ForwardingPort
from chaos.testing.runs.relay import RealConnectionBridge
from chaos.testing.runs.started_cluster import StartedCluster
from chaos.testing.runs.wall_clock import WallClockOffset
from dynamo.core.ids import NodeId

FIND_LINE: Final = "find the line"
KILL_CALLERS: Final = "kill the callers"
HAS_SEVERAL_CALLERS: Final = "are several callers running"
"""The requests that the gateway sends to the application's process (`CallerControl`)."""

_TICK_S: Final = 0.01
"""While virtual time follows real time, it advances in steps of this size, slightly ahead."""

_INSTANT_S: Final = 1e-6
"""A tiny virtual sleep, so that bytes that arrive at one instant reach the application together."""

_RACE_STEP_S: Final = 0.25
_RACE_S_MAX: Final = 80.0
"""Virtual time does not race ahead for a connection that has been silent for this long."""

_BUSY_S_MAX: Final = 2.0
"""An application that computes for longer than this counts as sleeping, since it may be polling."""

_BUSY_POLL_S: Final = (0.0001, 0.005)
_ANSWER_S_MAX: Final = 5.0

_TIME_CHECK_S: Final = 2.5
"""After a jump of their clocks, the nodes confirm each other's time with their next heartbeats."""

_SILENCE_S: Final = 0.25
_SILENCE_TRIES: Final = 4
"""After its pause, a caller waits until the other callers have sent nothing for `_SILENCE_S`. It
waits at most this many such periods, unless other callers may be asleep."""


class RealPortServer:
    """Serves one run's simulated nodes on real ports.

    It is also that run's `injector.CallerControl`.
    """

    def __init__(
        self,
        cluster: StartedCluster,
        case: FaultCase,
        listeners: list[ForwardingPort],
        application_pid: int,
        orders: Connection,
        questions: Connection,
        lead: WallClockOffset,
        baseline_s: float,
    ) -> None:
        """`orders` carries the test's calls; `questions` goes to a thread in the test's process.

        `baseline_s` is how long the code under test takes without faults.
        """
        self._cluster = cluster
        self._world = cluster.world
        self._listeners = listeners
        self._pid = application_pid
        self._orders = orders
        self._questions = questions
        self._lead = lead
        self._baseline_s = baseline_s
        self._injector = FaultInjector(self._world, case, self)
        self._app = Application(self._world)
        self._app.watch = self._injector.log.watch
        self._relays: list[RealConnectionBridge] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._has_output = asyncio.Event()
        self._is_finished = False
        self._paused_count = self._input_count = 0
        self._busy_since_s = math.inf

    def serve(self) -> RunResult:
        """Serve until the other end of `orders` is closed, and return the record of the run."""
        world = self._world
        with replace_attribute(world.loop, "run_in_executor", self._app.run_in_executor):
            return self._cluster.run(self._serve(), limit_s=math.inf, is_sealed=False)

    async def _serve(self) -> RunResult:
        await self._catch_up_with_date()
        began_s = self._world.loop.time()
        await self._take_turns()
        return replace(self._injector.record_run(), began_s=began_s)

    async def _catch_up_with_date(self) -> None:
        """Advance the nodes' wall clocks to the real date, as if their machines were suspended."""
        world = self._world
        world.suspend_all(-self._measure_lead_s() - _TIME_CHECK_S)
        await asyncio.sleep(_TIME_CHECK_S)
        await until(
            lambda: not any(node.time.why_unsynchronised for node in world.running_nodes()),
            within_s=_RACE_S_MAX,
        )

    def _measure_lead_s(self) -> float:
        """How far the nodes' wall clock is ahead of real time."""
        return EPOCH_MS / 1000 + self._world.true_time_s() - time.time()

    async def _take_turns(self) -> None:
        followed_s = math.inf  # the real time up to which virtual time has followed a sleep
        while not self._is_finished:
            await asyncio.sleep(_INSTANT_S)
            for relay in self._relays:
                relay.write_to_client()
            followed_s += self._wait_until_asleep()
            self._has_output.clear()
            if self._take_input():
                followed_s = math.inf
            elif self._is_racing():
                followed_s = math.inf
                await self._run_nodes(_RACE_STEP_S)
            else:
                followed_s = await self._follow_real_time(followed_s)

    async def _follow_real_time(self, followed_s: float) -> float:
        """Keep virtual time in step with real time, by running the nodes or by waiting.

        `followed_s` is the real time that virtual time has reached. Returns its new value.
        """
        now_s = read_real_clock_s()
        followed_s = now_s if followed_s == math.inf else followed_s
        if followed_s > now_s:
            self._poll(followed_s - now_s)
            return followed_s
        return followed_s + await self._run_nodes(_TICK_S * (1 + (now_s - followed_s) // _TICK_S))

    def _wait_until_asleep(self) -> float:
        """Wait until the application is idle, at most `_BUSY_S_MAX`. Returns the time taken."""
        began_s = now_s = read_real_clock_s()
        wait_s = _BUSY_POLL_S[0]
        while not are_all_threads_waiting(self._pid):
            self._busy_since_s = min(self._busy_since_s, now_s)
            if now_s - self._busy_since_s > _BUSY_S_MAX:
                return now_s - began_s
            select.select([], [], [], wait_s)
            wait_s = min(1.5 * wait_s, _BUSY_POLL_S[1])
            now_s = read_real_clock_s()
        self._busy_since_s = math.inf
        return now_s - began_s

    def _is_racing(self) -> bool:
        """Whether virtual time should race ahead of real time.

        A request to a paused node waits on real time, so that the client's timeout fires.
        """
        since_s = self._world.loop.time() - _RACE_S_MAX
        machines = self._world.machines
        return bool(self._tasks or self._paused_count) or any(
            relay.awaits_node
            and relay.active_s > since_s
            and not machines[NodeId(relay.node)].is_paused
            for relay in self._relays
        )

    async def _run_nodes(self, within_s: float) -> float:
        """Run the nodes until they have output for the application, at most for `within_s`.

        Returns the virtual time that has passed.
        """
        loop = self._world.loop
        began_s = loop.time()
        timer = loop.call_later(within_s, self._has_output.set)
        await self._has_output.wait()
        timer.cancel()
        return loop.time() - began_s

    # -- input from the application --------------------------------------------------------------

    def _poll(self, within_s: float) -> set[int]:
        poller = select.poll()
        poller.register(self._orders, select.POLLIN)
        for listener in self._listeners:
            if listener.socket:
                poller.register(listener.socket, select.POLLIN)
        for relay in self._relays:
            if not relay.is_closed and relay.wanted_events:
                poller.register(relay.socket, relay.wanted_events)
        return {descriptor for descriptor, _ in poller.poll(within_s * 1000)}

    def _take_input(self) -> bool:
        """Process the application's new connections, data and calls. False if there were none."""
        self._relays = [relay for relay in self._relays if not relay.is_closed]
        ready = self._poll(0)
        for listener in self._listeners:
            if listener.socket and listener.socket.fileno() in ready:
                ready |= self._accept(listener)
        self._open_ports_of_running_nodes()
        senders = [relay for relay in self._relays if relay.socket.fileno() in ready]
        for relay in senders:
            relay.exchange_with_client()
        for relay in sorted(senders, key=lambda relay: (relay.node, relay.unsent)):
            if not relay.is_closed:
                self._input_count += 1
                relay.send_to_node(self._app)
        if self._orders.fileno() in ready:
            self._take_order()
        return bool(ready)

    def _accept(self, listener: ForwardingPort) -> set[int]:
        accepted = set[int]()
        with suppress(OSError):
            while listener.socket:
                client = listener.socket.accept()[0]
                self._relays.append(RealConnectionBridge(client, listener, self._on_output))
                accepted.add(client.fileno())
        return accepted

    def _on_output(self) -> None:
        # Update the open ports and the wall clock before the application reacts.
        self._open_ports_of_running_nodes()
        self._lead.raise_to(self._measure_lead_s())
        self._has_output.set()

    def _open_ports_of_running_nodes(self) -> None:
        for listener in self._listeners:
            host, port = listener.target
            listener.set_open(port in self._world.network.host(host).listening)

    # -- calls from the test ---------------------------------------------------------------------

    def _take_order(self) -> None:
        try:
            order, arguments = self._orders.recv()
        except (EOFError, OSError):
            self._is_finished = True
            return
        task = asyncio.create_task(self._obey(order, arguments))
        self._tasks.add(task)

    async def _obey(self, order: Callable[..., Any], arguments: tuple[object, ...]) -> None:
        result = error = None
        try:
            is_own = getattr(RealPortServer, order.__name__, None) is order
            result = order(self if is_own else self._injector, *arguments)
            result = await result if isinstance(result, Awaitable) else result
        except LabError as raised:
            error = raised
        self._tasks.discard(asyncio.current_task())
        self._on_output()
        with suppress(OSError):
            self._orders.send((result, error))

    def sync_with_idle_threads(self) -> None:
        """Do nothing. The test calls this to block until the application's other threads are idle.

        This works because the test's calls are processed only when all threads are blocked.
        """

    def open_ports_beside_node(self, node: str) -> ClientPorts:
        """Open extra ports for the test, whose clients are on this node's side of any partition."""
        ports = ClientPorts.choose_free(self._world.names)
        self._listeners += [
            ForwardingPort(port, target, node) for port, target in ports.targets.items()
        ]
        return ports

    # -- the callers -----------------------------------------------------------------------------

    def find_sending_line(self) -> str:
        return str(self._ask(FIND_LINE))

    def kill(self) -> bool:
        return bool(self._ask(KILL_CALLERS))

    def identify(self) -> int:
        return 0  # a connection does not reveal which thread is using it

    def pause(self, lasts_s: float) -> Callable[[], Awaitable[None]]:
        """Let virtual time race while the caller's request is held, so that locks expire.

        Returns the function that ends the pause. It lets the other callers proceed first. Racing
        does not shorten their sleeps, which use real time. While they are still running, they
        therefore get as long as they needed without faults, up to the length of the pause.
        """
        self._paused_count += 1

        async def resume() -> None:
            self._paused_count -= 1
            self._has_output.set()
            loop = self._world.loop
            awake_s = loop.time() + min(lasts_s, self._baseline_s)
            for period in count(1):
                is_sleep_possible = loop.time() < awake_s
                inputs = self._input_count
                await asyncio.sleep(_SILENCE_S)
                is_quiet = inputs == self._input_count or period >= _SILENCE_TRIES
                if is_quiet and not (is_sleep_possible and self._ask(HAS_SEVERAL_CALLERS)):
                    break
            self._has_output.set()

        return resume

    def _ask(self, question: str) -> object:
        with suppress(EOFError, OSError):
            self._questions.send(question)
            if is_readable(self._questions, _ANSWER_S_MAX):
                return self._questions.recv()
        return ""
