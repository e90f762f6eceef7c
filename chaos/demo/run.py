"""Runs the demo in a terminal: starts it, prints what to try, and stops it at a signal."""

import asyncio
import os
import shlex
import sys
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from chaos.clusters.proxies.toxiproxy.install import LinePrinter
from chaos.demo.address import publish_url
from chaos.demo.server import RunningDemo
from dynamo.local.advice import list_startup_warnings
from dynamo.process.signals import make_stop_signal_event, run_unless_stopped


async def run_until_signal(
    starting: AbstractAsyncContextManager[RunningDemo], say: LinePrinter
) -> None:
    """Run a demo until Ctrl-C or another signal that stops a local cluster."""

    async def serve() -> None:
        async with starting as demo:
            with publish_url(demo.url, demo.cluster.data_dir):
                say("\n".join(_first_steps(demo)))
                await asyncio.Future()

    await run_unless_stopped(make_stop_signal_event(), serve())
    say("The demo has stopped. Its data is kept for the next start; use --fresh to delete it.")


def _first_steps(demo: RunningDemo) -> Iterator[str]:
    yield from list_startup_warnings(demo.cluster.data_dir, demo.cluster.nodes.values())
    for name, node in demo.cluster.nodes.items():
        port = node.config.redis_port
        yield f"{name}: HTTP on {node.url}" + (f", Redis on port {port}" if port else "")
    yield f"Inspect the toxics in {demo.cluster.proxy_name}: curl {demo.cluster.proxy_url}/proxies"
    yield f"\nOpen {demo.url} to watch the cluster and take the tour."
    if demo.why_no_consistent:
        yield demo.why_no_consistent
    names = list(demo.cluster.nodes)
    left, right = names[: len(names) // 2], names[len(names) // 2 :]
    if not left:
        steps = ["demo add", f"gossip --node {names[0]}"]
    else:
        steps = [
            f"demo split {','.join(left)} {','.join(right)}",
            *(
                f"put carts ann {item} --node {side[0]}{' -w 1' if len(side) == 1 else ''}"
                for item, side in (("milk", left), ("tea", right))
            ),
            f"get carts ann --node {left[0]} --strict",
            "demo heal",
            f"get carts ann --node {left[0]} --clocks",
        ]
    yield "\nTry this in a second terminal, in the same directory:"
    setup, command = shell_invocation(Path(sys.prefix), Path(sys.executable))
    yield from (f"  {line}" for line in setup)
    yield from (f"  {command} {step}" for step in steps)
    yield f"\nRun `{command} demo --help` to list all subcommands. Press Ctrl-C to stop the demo."


def shell_invocation(prefix: Path, python: Path) -> tuple[list[str], str]:
    """The setup lines and the command that run this installation of `dynamo` in a new shell.

    This process's PATH says nothing about a new shell: `uv run` and activation change it only here.
    """
    scripts = prefix / "bin"
    if not (scripts / "dynamo").exists():
        return [], shlex.join([str(python), "-m", "dynamo"])
    if not (scripts / "activate").exists():
        return [], shlex.quote(str(scripts / "dynamo"))
    activate = min(os.path.relpath(scripts / "activate"), str(scripts / "activate"), key=len)
    return [f". {shlex.quote(activate)}"], "dynamo"
