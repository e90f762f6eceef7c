"""`dynamo bench`: the benchmark on the command line."""

import asyncio
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import TypeVar

import click
from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

from dynamo.bench.plan import BenchPlan, HeaderProfile, NodeAddress
from dynamo.bench.report import to_json, to_table, to_table_by_second
from dynamo.bench.run import BenchEnvironment, run_benchmark
from dynamo.credentials import find_credentials
from dynamo.errors import DynamoError
from dynamo.system import IS_WINDOWS
from dynamo.system.processes import raise_open_file_limit
from dynamo.terminal.console import plain_console
from dynamo.terminal.options import (
    STANDARD_OUTPUT,
    FiniteRange,
    OutputPath,
    given_credential_options,
    validate_quorum,
    with_node_options,
)
from dynamo.terminal.output_files import open_output, overwrite_option

_F = TypeVar("_F", bound=Callable[..., object])
_T = TypeVar("_T")

_OWN_FILES = 64  # file descriptors needed besides the connections, with a safety margin

_REDRAW_S = 0.5  # redraw the progress bar rarely: it uses CPU that the nodes may need

_QUORUMS = {
    "r": "Number of replicas that must respond to a read: a number, one, quorum, all or default.",
    "pr": "Number of primaries that must respond to a read.",
    "w": "Number of replicas that must store a write.",
    "pw": "Number of primaries that must store a write.",
    "dw": "Number of replicas that must write the value to disk.",
    "node_confirms": "Number of distinct machines that must respond to a read or write.",
}
"""The quorum options and their help."""


def _parse_nodes(urls: list[str]) -> tuple[NodeAddress, ...]:
    try:
        return tuple(map(NodeAddress.parse, urls))
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="'--node'") from error


def _parse_pids(context: click.Context, option: click.Parameter, text: str) -> tuple[int, ...]:
    try:
        pids = tuple(int(pid) for pid in text.split(",")) if text else ()
    except ValueError as error:
        raise click.BadParameter(f"expected comma-separated process IDs, got {text!r}") from error
    if any(pid < 1 for pid in pids):
        raise click.BadParameter(f"expected comma-separated process IDs, got {text!r}")
    return pids


def _quorum_options(command: _F) -> _F:
    for name, text in reversed(_QUORUMS.items()):
        flag = f"--{name.replace('_', '-')}"
        option = click.option(flag, name, callback=validate_quorum, metavar="QUORUM", help=text)
        command = option(command)
    return command


@click.command(
    epilog="\b\nExamples:\n  dynamo bench"
    "\n  dynamo bench --node 127.0.0.1:8098,127.0.0.1:8099 --rate 2000"
    "\n  dynamo bench --read-fraction 0 --w all --duration-s 30 --json writes.json"
)
@partial(with_node_options, several="share the connections")
@click.option(
    "--direct",
    is_flag=True,
    help="Send each request to one of its key's primaries. Connections are distributed across all"
    " members, using the addresses that they advertise at the start of the run.",
)
@click.option("--type", "bucket_type", default="default", show_default=True, help="Bucket type.")
@click.option("--bucket", default="bench", show_default=True, help="Bucket to use.")
@click.option(
    "--connections",
    type=click.IntRange(1, 10_000),
    default=32,
    show_default=True,
    help="Number of connections, each with one request in flight at a time.",
)
@click.option(
    "--rate",
    type=FiniteRange(min=0, min_open=True),
    help="Send this many requests per second on a fixed schedule, and measure latency from the"
    " scheduled time (open loop). By default, each connection sends its next request as soon as it"
    " receives a response (closed loop).",
)
@click.option(
    "--read-fraction",
    type=FiniteRange(0, 1),
    default=0.5,
    show_default=True,
    help="Fraction of requests that are GETs. The rest are PUTs.",
)
@click.option(
    "--keys",
    type=click.IntRange(1, 10_000_000),
    default=10_000,
    show_default=True,
    help="Number of keys. Each request picks one at random.",
)
@click.option(
    "--value-bytes",
    type=click.IntRange(0, 2**26),
    default=1024,
    show_default=True,
    help="Size of each value, in bytes.",
)
@click.option(
    "--contexts/--blind",
    default=False,
    show_default="blind",
    help="With --contexts, read the key before each write and send its causal context; writes that"
    " race then leave siblings. Blind writes replace the value, but create siblings in buckets with"
    " allow_mult=true.",
)
@click.option(
    "--headers",
    type=click.Choice([profile.value for profile in HeaderProfile]),
    default=HeaderProfile.BARE.value,
    show_default=True,
    help="Send only the required headers (bare), those of an ordinary HTTP library that accepts"
    " gzip (library), or those and a different traceparent in each request (traced).",
)
@click.option(
    "--n", "n_val", type=click.IntRange(min=1), help="Set the bucket's n_val before the run."
)
@_quorum_options
@click.option(
    "--duration-s",
    type=FiniteRange(min=0, min_open=True),
    default=10.0,
    show_default=True,
    help="Duration of the measurement, in seconds.",
)
@click.option(
    "--warmup-s",
    type=FiniteRange(min=0),
    default=2.0,
    show_default=True,
    help="Duration of the warm-up before the measurement, in seconds.",
)
@click.option(
    "--timeout-s",
    type=FiniteRange(min=0, min_open=True),
    default=10.0,
    show_default=True,
    help="Count a request as failed if there is no response within this many seconds.",
)
@click.option(
    "--deadline-s",
    type=FiniteRange(min=0, min_open=True),
    help="Count responses that take longer than this many seconds as late rather than successful,"
    " to measure goodput instead of throughput.",
)
@click.option(
    "--preload/--no-preload",
    default=True,
    show_default=True,
    help="Write every key once before the run.",
)
@click.option(
    "--seed", type=int, default=1, show_default=True, help="Random seed for keys and values."
)
@click.option(
    "--cpu-of",
    "pids",
    metavar="PID,PID",
    default="",
    callback=_parse_pids,
    help="Process IDs of the nodes, for measuring their CPU time. By default, they are requested"
    " from the nodes.",
)
@click.option(
    "--per-second",
    is_flag=True,
    help="Also print latency percentiles for each second. The JSON result always includes them.",
)
@click.option(
    "--json",
    "json_path",
    # `open_output` refuses a directory itself, so that the exit status is 1.
    type=OutputPath(dir_okay=True),
    metavar="FILE",
    help="Write the parameters and results as JSON to this file, or to standard output (-).",
)
@overwrite_option
def bench(
    *,
    urls: list[str],
    direct: bool,
    bucket_type: str,
    bucket: str,
    connections: int,
    rate: float | None,
    read_fraction: float,
    keys: int,
    value_bytes: int,
    contexts: bool,
    headers: str,
    n_val: int | None,
    duration_s: float,
    warmup_s: float,
    timeout_s: float,
    deadline_s: float | None,
    preload: bool,
    seed: int,
    pids: tuple[int, ...],
    per_second: bool,
    json_path: Path | None,
    overwrite: bool,
    **quorums: str | None,
) -> None:
    """Measure throughput, latency and CPU time per operation.

    Works with any server that implements Riak's HTTP API. Node CPU time is measured only if the
    nodes run on this machine.
    """
    plan = BenchPlan(
        nodes=_parse_nodes(urls),
        bucket_type=bucket_type,
        bucket=bucket,
        connections=connections,
        rate=rate,
        read_fraction=read_fraction,
        keys=keys,
        value_bytes=value_bytes,
        contexts=contexts,
        n_val=n_val,
        quorums=tuple((name, text) for name in _QUORUMS if (text := quorums[name]) is not None),
        duration_s=duration_s,
        warmup_s=warmup_s,
        timeout_s=timeout_s,
        deadline_s=deadline_s,
        preload=preload,
        seed=seed,
        direct=direct,
        headers=HeaderProfile(headers),
        credentials=find_credentials(**given_credential_options()),
    )
    if (files := raise_open_file_limit(connections + _OWN_FILES)) < connections + _OWN_FILES:
        raise click.ClickException(
            f"{connections} connections require {connections + _OWN_FILES} open files, but the"
            f" limit is {files}; raise it with ulimit -n"
        )
    # Open the result file before the run, so that an error shows early.
    with open_output(json_path, overwrite=overwrite) if json_path else nullcontext() as file:
        try:
            with _progress_display() as progress:
                env = BenchEnvironment(
                    now_s=time.perf_counter, own_cpu_s=time.process_time, progress=progress
                )
                summary = _run_with_uvloop(run_benchmark(plan, env, pids))
        except DynamoError as error:
            raise click.ClickException(str(error)) from error
        if file is not None:
            file.write(f"{to_json(plan, summary)}\n".encode())
    console = plain_console(stderr=json_path == STANDARD_OUTPUT)
    if per_second:
        console.print(to_table_by_second(summary), "")
    console.print(to_table(summary))
    if not summary.ok:
        raise click.ClickException("no request succeeded")


@contextmanager
def _progress_display() -> Iterator[Callable[[str, float, int], None]]:
    """Show a progress bar if standard error is a terminal."""
    console = plain_console(stderr=True, fitted=True)
    columns = (
        TextColumn("{task.description:<8}"),
        BarColumn(),
        TextColumn("{task.fields[ok_per_s]:>9,.0f} ok/s"),
        TimeRemainingColumn(),
    )
    with Progress(
        *columns, console=console, auto_refresh=False, disable=not console.is_terminal
    ) as progress:
        task = progress.add_task("", total=1.0, ok_per_s=0.0)
        shown_s = time.perf_counter()
        shown_ok = 0
        shown_phase = ""

        def show(phase: str, part: float, ok: int) -> None:
            nonlocal shown_s, shown_ok, shown_phase
            now_s = time.perf_counter()
            if phase != shown_phase:
                progress.reset(task, description=phase)
                shown_ok = 0
                shown_phase = phase
            elif now_s - shown_s < _REDRAW_S:
                return
            ok_per_s = (ok - shown_ok) / max(now_s - shown_s, 1e-9)
            progress.update(task, completed=part, ok_per_s=ok_per_s, refresh=True)
            shown_s = now_s
            shown_ok = ok

        yield show


def _run_with_uvloop(main: Coroutine[None, None, _T]) -> _T:
    """Run with uvloop if the system has it."""
    if IS_WINDOWS:
        return asyncio.run(main)
    import uvloop  # not available on Windows

    return uvloop.run(main)
