"""Runs a test repeatedly, normally in forks of this process and its already started cluster."""

import gc
import os
import random
import socket
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from multiprocessing.connection import Connection, Pipe
from typing import Final, Self

from chaos.simulation.patched_stdlib import find_imports_by_name
from chaos.testing.runs.cases import CallerFault, FaultCase, RunOutcome, RunResult
from chaos.testing.runs.failures import Crash, Hang, make_failure_outcome
from chaos.testing.runs.forks import Fork, read_real_clock_s
from chaos.testing.runs.gateway import RealPortServer
from chaos.testing.runs.in_process import guard_this_process
from chaos.testing.runs.ports import ClientPorts, ForwardingPort, exempt_from_proxies, reserve_ports
from chaos.testing.runs.real_ports import RealPortsEnvironment
from chaos.testing.runs.stage import Test
from chaos.testing.runs.started_cluster import StartedCluster
from chaos.testing.runs.virtual_time import NO_TRACE, VirtualTimeEnvironment
from chaos.testing.runs.wall_clock import WallClockOffset

_GATEWAY_END_S_MAX: Final = 60.0

_REAL_S_MIN: Final = 120.0
"""The minimum real-time timeout of a run on virtual time. It catches a test that never yields."""


class Runner:
    """Runs a test's cases, on virtual time until `use_real_ports` is called.

    Leaving its `with` block stops the nodes and closes the ports.

    Attributes:
        why_real_ports: why the test runs behind real ports; "" while it does not.
    """

    def __init__(
        self, nodes: Sequence[str], base_port: int = 0, *, is_mortal: bool = False
    ) -> None:
        """`base_port` fixes the ports. `is_mortal`: some of the runs will kill a caller."""
        self.why_real_ports = ""
        self._nodes = nodes
        self._is_mortal = is_mortal
        self._ports = ClientPorts.from_base(base_port, nodes) if base_port else None
        self._listeners: list[ForwardingPort] = []
        self._cluster: StartedCluster | None = None
        self._resources = ExitStack()
        self._baseline_s = 0.0  # how long `under_faults` took in the latest fault-free run

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._resources:
            self._close_cluster()

    def use_real_ports(self, reason: str) -> None:
        """Use real ports for all later runs. Raises `SettingError` if the fixed ports are taken."""
        self._close_cluster()
        self._ports = self._ports or ClientPorts.choose_free(self._nodes)
        self._listeners = self._resources.enter_context(reserve_ports(self._ports))
        self.why_real_ports = reason

    def run(
        self, test: Test, case: FaultCase, timeout_s: float, *, forks: bool = True
    ) -> RunResult:
        """Run the test once. Without `forks` it runs in this process, and its changes persist.

        Raises:
            NeedsRealPorts: the test cannot run on virtual time.
        """
        __tracebackhide__ = True
        if self._cluster is None or self._cluster.seed != case.cluster_seed:
            self._close_cluster()
            self._cluster = StartedCluster(case.cluster_seed, len(self._nodes), self._ports)
        if forks:
            gc.freeze()  # else each fork's garbage collector would touch, and so copy, all memory
        began_s = read_real_clock_s()
        run_on_stage = self._run_behind_ports if self.why_real_ports else self._run_on_virtual_time
        run = run_on_stage(self._cluster, test, case, timeout_s, forks=forks)
        if not case.faults:
            spans_s = (min(to_s, run.ended_s) - from_s for from_s, to_s in run.work_intervals_s)
            self._baseline_s = max(spans_s, default=0.0)
        return replace(run, real_s=read_real_clock_s() - began_s)

    def _run_on_virtual_time(
        self, cluster: StartedCluster, test: Test, case: FaultCase, timeout_s: float, *, forks: bool
    ) -> RunResult:
        __tracebackhide__ = True
        find_imports_by_name()  # here, so that the forks need not each search all modules

        def run_test() -> RunResult:
            __tracebackhide__ = True
            stage = VirtualTimeEnvironment(cluster, case, timeout_s)
            exempt_from_proxies(self._nodes)
            outcome = test(stage)
            return replace(stage.run, outcome=outcome)

        real_timeout_s = max(timeout_s, _REAL_S_MIN)
        try:
            if forks:
                with Fork(run_test) as application:
                    return application.wait(real_timeout_s)
            with guard_this_process(real_timeout_s):
                return run_test()
        except (Hang, Crash) as error:
            return RunResult(case=case, digest=NO_TRACE, outcome=make_failure_outcome(error))
        finally:
            if not forks:
                self._close_cluster()

    def _run_behind_ports(
        self, cluster: StartedCluster, test: Test, case: FaultCase, timeout_s: float, *, forks: bool
    ) -> RunResult:
        __tracebackhide__ = True
        orders, orders_there = Pipe()
        questions, questions_there = Pipe()
        lead = WallClockOffset()
        is_mortal = self._is_mortal or any(
            placed.fault is CallerFault.KILL for placed in case.faults
        )

        def run_test() -> RunOutcome:
            __tracebackhide__ = True
            assert cluster.ports is not None
            _close(orders_there, questions_there)
            orders.recv()  # the ports are open
            exempt_from_proxies(self._nodes)
            random.seed(case.cluster_seed)
            with lead.shift_wall_clock():
                return test(
                    RealPortsEnvironment(cluster.ports, orders, questions, is_mortal=is_mortal)
                )

        def serve(pid: int) -> RunResult:
            _close(orders, questions)
            try:
                for listener in self._listeners:
                    listener.set_open(True)
            finally:
                orders_there.send(None)
            return RealPortServer(
                cluster,
                case,
                listeners=self._listeners,
                application_pid=pid,
                orders=orders_there,
                questions=questions_there,
                lead=lead,
                baseline_s=self._baseline_s,
            ).serve()

        with ExitStack() as stack:
            stack.callback(_close, orders, orders_there, questions_there)
            application = stack.enter_context(ExitStack())
            child = application.enter_context(Fork(run_test)) if forks else None
            pid = child.pid if child else os.getpid()
            gateway = stack.enter_context(Fork(lambda: serve(pid)))
            with application:  # it ends first, since its teardown may need the nodes
                if child:
                    _close(orders_there, questions, questions_there)
                else:
                    application.enter_context(guard_this_process(timeout_s))
                try:
                    outcome = child.wait(timeout_s, gateway) if child else run_test()
                except (Hang, Crash) as error:
                    outcome = make_failure_outcome(error)
            _shut_down(orders)
            return replace(gateway.wait(_GATEWAY_END_S_MAX), outcome=outcome)

    def _close_cluster(self) -> None:
        if self._cluster is not None:
            self._cluster.close()
            self._cluster = None
            gc.unfreeze()


def _shut_down(connection: Connection) -> None:
    """End a connection, even if a process that the test has forked still holds it open."""
    with socket.socket(fileno=os.dup(connection.fileno())) as end, suppress(OSError):
        end.shutdown(socket.SHUT_WR)


def _close(*connections: Connection) -> None:
    for connection in connections:
        connection.close()
