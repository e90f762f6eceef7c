"""Runs the demo in a terminal: starts it, prints what to try, and stops it at a signal."""

import asyncio
import os
import shlex
import shutil
import sys
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from chaos.clusters.proxies.toxiproxy.install import LinePrinter
from chaos.demo.address import publish_url
from chaos.demo.server import RunningDemo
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
    say("all stopped; the next start continues with the data, unless it has --fresh")


def _first_steps(demo: RunningDemo) -> Iterator[str]:
    for name, node in demo.cluster.nodes.items():
        port = node.config.redis_port
        yield f"{name}: HTTP on {node.url}" + (f", Redis on port {port}" if port else "")
    yield f"\nWatch the cluster, and take the tour, at {demo.url}"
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
    yield from (f"  {step}" for step in _venv_activation())
    yield from (f"  dynamo {step}" for step in steps)
    yield "\n`dynamo demo --help` has all verbs. Ctrl-C stops the demo."


def _venv_activation() -> list[str]:
    """The shell command that activates this virtual environment, if `dynamo` needs it for PATH."""
    script = Path(sys.prefix, "bin", "activate")
    if shutil.which("dynamo") == str(script.with_name("dynamo")) or not script.exists():
        return []
    return [f". {shlex.quote(os.path.relpath(script))}"]
