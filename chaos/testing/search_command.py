"""The fault search for a program in any language, run as a blocking test behind real ports."""

import os
import secrets
import subprocess
import tempfile
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import IO, Final

from chaos.clusters.local.ports import HOST
from chaos.errors import LabError, SettingError
from chaos.testing.exec_command import make_node_environment
from chaos.testing.runs.cases import RunOutcome, RunResult, parse_replay
from chaos.testing.runs.failures import Hang
from chaos.testing.runs.fixture import SimulationFixture
from chaos.testing.runs.forks import read_real_clock_s
from chaos.testing.runs.injector import FaultInjector
from chaos.testing.runs.runner import Runner
from chaos.testing.runs.stage import RunEnvironment
from chaos.testing.search import report
from chaos.testing.search.search import Search, SearchCoverage
from chaos.testing.search.settings import SearchSettings
from dynamo.client.update_queue import QUEUE_VARIABLE
from dynamo.terminal.text import escape_control_characters

_OUTPUT_BYTES_MAX: Final = 4000
"""How many bytes from the end of a failing run's output are shown."""


class CommandFailed(Exception):
    """A command exited with a nonzero status."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandTest:
    """A test (`stage.Test`) that runs `setup`, then the command `work` under faults, then `check`.

    `setup` and `check` are shell commands, and may be empty.
    """

    work: Sequence[str]
    setup: str = ""
    check: str = ""

    def __call__(self, stage: RunEnvironment) -> RunOutcome:
        assert stage.fixture is not None
        with tempfile.TemporaryFile() as output:
            outcome = self._run_commands(stage.fixture, output)
            size_bytes = os.fstat(output.fileno()).st_size
            tail = os.pread(
                output.fileno(), _OUTPUT_BYTES_MAX, max(0, size_bytes - _OUTPUT_BYTES_MAX)
            )
        return replace(outcome, display=tail.decode(errors="replace"))

    def _run_commands(self, cluster: SimulationFixture, output: IO[bytes]) -> RunOutcome:
        variables = os.environ | make_node_environment(
            map(cluster.url, cluster.nodes),
            map(cluster.redis_url, cluster.nodes),
            _serve_callback(lambda: cluster.send_order(FaultInjector.end_under_faults)),
        )
        variables[QUEUE_VARIABLE] = "0"
        step = "the setup command"

        def run(command: Sequence[str]) -> int:
            try:
                return subprocess.call(
                    command, env=variables, stdin=subprocess.DEVNULL, stdout=output, stderr=output
                )
            except OSError as error:
                raise SettingError(f"cannot run {command[0]}: {error.strerror}") from None

        try:
            if not (status := run(["sh", "-c", self.setup]) if self.setup else 0):
                step = "the command under test"
                status = cluster.under_faults(lambda: run(self.work))
                if self.check:
                    step = "the check command"
                    status = run(["sh", "-c", self.check])
        except Hang:
            return RunOutcome(Hang(f"{step} timed out"), (Hang.__name__, step))
        if not status:
            return RunOutcome()
        how = f"exited with status {status}" if status > 0 else f"was killed by signal {-status}"
        return RunOutcome(CommandFailed(f"{step} {how}"), (CommandFailed.__name__, step, how))


def _serve_callback(work: Callable[[], object]) -> str:
    """Serve a URL that calls `work`, for as long as this process lives. See `exec_command`."""
    path = f"/{secrets.token_hex(8)}"

    class Handler(BaseHTTPRequestHandler):
        timeout = 10

        def do_GET(self) -> None:
            status, text = (200, "recovered") if self.path == path else (404, "not found")
            try:
                if status == 200:
                    work()
            except LabError as error:
                status, text = 503, str(error)
            with suppress(OSError):
                self.send_response(status)
                self.send_header("Content-Length", str(len(body := f"{text}\n".encode())))
                self.end_headers()
                self.wfile.write(body)

        do_POST = do_PUT = do_GET

        def log_message(self, *_: object) -> None:
            """Suppress the access log."""

    server = HTTPServer((HOST, 0), Handler, bind_and_activate=False)
    server.socket.bind(server.server_address)  # `server_bind` would ask the resolver for our name
    server.server_activate()
    threading.Thread(target=server.serve_forever, args=(3600,), daemon=True).start()
    return f"http://{HOST}:{server.socket.getsockname()[1]}{path}"


@dataclass(frozen=True, slots=True)
class CommandVerdict:
    """The result of a search: its report, and the failing run if there is one.

    Attributes:
        shortfall: where the time budget stopped a search that found no failure; otherwise "".
    """

    text: str
    failed: RunResult | None = None
    shortfall: str = ""


def search_commands(
    test: CommandTest,
    settings: SearchSettings,
    *,
    replay: str | None,
    format_command: Callable[[str], str],
    show_progress: Callable[[SearchCoverage], None],
) -> CommandVerdict:
    """Run the fault search, or only `replay`. `format_command` makes a replay's command line.

    Raises:
        LabError: the fault search cannot run on these commands.
    """
    with Runner(settings.node_names, settings.base_port, is_mortal=settings.kill_caller) as runner:
        runner.use_real_ports("it is a command")
        search = Search(lambda *case: runner.run(test, *case), settings, read_real_clock_s)
        search.on_run = lambda: show_progress(search.coverage)
        if replay is not None:
            failed = search.run(parse_replay(replay, settings.node_names)[0])
            if not failed.error:
                return CommandVerdict(f"No failure found: {report.describe_passed_replay(failed)}")
        elif not (found := search.find_failure()):
            summary = report.format_coverage(search.coverage, settings.budget_s)
            return CommandVerdict(
                report.wrap_text(f"No failure found: {summary}"),
                shortfall=report.describe_shortfall(search.coverage, settings.budget_s),
            )
        else:
            failed = found
        finding = search.shrink_failure(failed, shrinks=replay is None)
    text = report.format_failure(
        finding, search.coverage, format_command(finding.run.replay_string)
    )
    if output := str(finding.run.outcome.display or "").strip():
        lines = "\n".join(f"    {escape_control_characters(line)}" for line in output.splitlines())
        text = f"Last output of the failing run:\n\n{lines}\n\n{text}"
    return CommandVerdict(text, finding.run)
