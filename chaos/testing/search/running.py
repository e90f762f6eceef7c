"""Runs a test once, against a new simulated cluster."""

import asyncio
import logging
import sysconfig
import traceback
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import takewhile
from pathlib import Path
from typing import Any, Final

import dynamo
from chaos.clusters.simulated import SimulatedCluster
from chaos.errors import SettingError
from chaos.simulation.application import CLIENT, application
from chaos.simulation.front_ends import serve_clients
from chaos.simulation.io_guard import RealIoError
from chaos.simulation.loop import SimulationStuck, VirtualLoop, simulate
from chaos.simulation.patched_stdlib import replace_attribute
from chaos.simulation.process import process_of
from chaos.simulation.requests import RequestLog
from chaos.simulation.world import Options, World, with_slow_heartbeats
from chaos.testing.search.cases import Case, Run
from chaos.testing.search.fixture import FaultInjector, SimulationFixture
from chaos.testing.search.timeline import FaultTimeline

Test = Callable[[SimulationFixture], Awaitable[object]]

_PARTITIONS: Final = 64
"""The same partition count as in `dynamo_cluster`, so that a key has the same primaries in both."""

_DIGEST_CHARS: Final = 8
_TIMEOUT_MARGIN_S: Final = 120.0
"""Virtual time allowed beyond the test's timeout: for the nodes to start, and for a test that is
slow to react to its cancellation."""

LAB_FOLDER: Final = f"{Path(__file__).parents[2]}/"
"""Not taken from `chaos.__file__`, which may be in a project's own package of that name."""

_LIBRARIES: Final = (
    LAB_FOLDER,
    f"{Path(dynamo.__file__).parent}/",
    sysconfig.get_path("stdlib"),
    "<",
)
_UNSIMULATED_CALLS: Final = {
    "threading.Thread.start": "a thread",
    "socket.getaddrinfo": "a blocking socket",
    "socket.connect": "a blocking socket",
    "subprocess.Popen": "another process",
    "time.sleep": "time.sleep in place of asyncio.sleep",
}


class Hang(Exception):
    """The test did not end within its virtual time."""


def run_once(test: Test, case: Case, *, nodes: int, timeout_s: float) -> Run:
    """Run the test under the faults of a case. Its exception is returned in `Run.error`.

    Raises:
        SettingError: the test needs something that the simulation does not have.
    """
    loops: list[VirtualLoop] = []
    interruptions: list[BaseException] = []
    options = with_slow_heartbeats(Options(nodes=nodes, seeds=nodes, partitions=_PARTITIONS))

    def on_loop_exception(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if error is None or isinstance(error, Exception | asyncio.CancelledError):
            loop.default_exception_handler(context)  # only logs, as in any other test
        else:
            interruptions.append(error)  # e.g. pytest-timeout, which raises in any running code

    async def main(loop: VirtualLoop) -> Run:
        loops.append(loop)
        loop.set_exception_handler(on_loop_exception)
        world = World(loop, case.cluster_seed, options)
        serve_clients(world)
        await world.start_all()
        return await _run_in(world, test, case, timeout_s)

    try:
        with _node_logs_silenced():
            run = simulate(main, limit_s=timeout_s + _TIMEOUT_MARGIN_S)
    except (RealIoError, SimulationStuck) as error:
        if escapes := loops[0].seal.escapes:
            raise SettingError(_why_not_simulated(escapes[0])) from None
        raise SettingError(
            f"the test neither ends nor lets itself be cancelled in the run '{case}'; does it loop"
            " without waiting, or catch CancelledError?"
        ) from error
    if interruptions:
        raise interruptions[0]
    return run


async def _run_in(world: World, test: Test, case: Case, timeout_s: float) -> Run:
    __tracebackhide__ = True
    began_s, error = world.loop.time(), None
    log = RequestLog(world)
    timeline = FaultTimeline(SimulatedCluster(world, [CLIENT]), world.loop.time)
    injector = FaultInjector(timeline, log, case.faults)
    with application(world) as app:
        app.watch = log.watch
        limit = asyncio.timeout(timeout_s)
        try:
            async with limit:
                with _raise_unretrieved_errors(world):
                    await test(cluster := SimulationFixture(world, app, timeline, injector))
                cluster.require_awaited()
        except (KeyboardInterrupt, SystemExit, GeneratorExit):
            raise
        except BaseException as raised:  # pytest's own failures do not derive from `Exception`
            error = raised
            if limit.expired():
                error = Hang(f"the test still waits here after {timeout_s:.0f} s of virtual time")
                error.__traceback__ = (raised.__context__ or raised).__traceback__
        return Run(
            case=case,
            began_s=began_s,
            ended_s=world.loop.time(),
            # Copy the requests, because stopping the simulation closes the connections, which
            # changes the logged requests.
            requests=sorted(map(replace, log.requests), key=lambda request: request.sent_s),
            work=[*map(replace, injector.work)],
            work_intervals_s=injector.work_intervals_s,
            spans=[*map(replace, timeline.intervals)],
            recoveries=timeline.recoveries,
            error=error,
            place=_failure_signature(error) if error else (),
            digest=world.trace.digest()[:_DIGEST_CHARS],
        )


@contextmanager
def _raise_unretrieved_errors(world: World) -> Iterator[None]:
    """After the block, raise any unretrieved exception of an application's task or callback.

    asyncio would only log the exception, and the log of a passing run is not shown.
    """
    __tracebackhide__ = True
    loop, create, report = world.loop, world.loop.create_task, world.loop.call_exception_handler
    tasks: list[asyncio.Task[Any]] = []
    errors: list[BaseException | None] = []

    def create_task(*arguments: Any, **options: Any) -> asyncio.Task[Any]:  # noqa: ANN401
        process = process_of(task := create(*arguments, **options))
        if process is None or process.name not in world.machines:
            tasks.append(task)
        return task

    def on_loop_exception(context: dict[str, Any]) -> None:
        errors.append(context.get("exception"))
        report(context)

    with (
        replace_attribute(loop, "create_task", create_task),
        replace_attribute(loop, "call_exception_handler", on_loop_exception),
    ):
        yield
    errors += [task.exception() for task in tasks if task._log_traceback]
    for error in errors:
        # Ignore errors whose traceback has only library code.
        if error is not None and _failure_signature(error)[1:]:
            error.add_note("This ended a task or callback, and nobody retrieved it.")
            raise error


def _failure_signature(error: BaseException) -> tuple[str, ...]:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    frames = traceback.StackSummary.extract(
        traceback.walk_tb(error.__traceback__), lookup_lines=False
    )
    return type(error).__name__, *_application_lines(frames)


def _application_lines(frames: Iterable[traceback.FrameSummary]) -> list[str]:
    """`file:line` of each frame that belongs to the application or its test, and not a library."""
    return [
        f"{Path(frame.filename).name}:{frame.lineno}"
        for frame in frames
        if not frame.filename.startswith(_LIBRARIES) and not is_installed(frame.filename)
    ]


def is_installed(file: str) -> bool:
    """Whether a file is part of an installed package."""
    return not {"site-packages", "dist-packages"}.isdisjoint(Path(file).parts)


def _why_not_simulated(escape: RealIoError) -> str:
    inside = takewhile(lambda frame: frame.name != simulate.__name__, reversed(escape.stack))
    who = next(iter(_application_lines(inside)), "the test")
    return (
        f"{who} needs {_UNSIMULATED_CALLS.get(escape.what, escape.what)}, which the simulation does"
        " not have; use the fixture dynamo_cluster, whose nodes are real processes."
    )


@contextmanager
def _node_logs_silenced() -> Iterator[None]:
    """Silence the nodes' warnings about each fault, which would bury the application's logs."""
    log = logging.getLogger("dynamo")
    level = log.level
    log.setLevel(logging.CRITICAL)
    try:
        yield
    finally:
        log.setLevel(level)
