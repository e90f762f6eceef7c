"""Runs the demo in a terminal: starts it, prints what to try, and stops it at a signal."""

import asyncio
import json
import os
import shlex
import sys
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Final

from chaos.clusters.control import ClusterControl
from chaos.clusters.proxies.toxiproxy.install import LinePrinter
from chaos.clusters.real.logs import describe_exit
from chaos.demo.address import publish_url
from chaos.demo.server import RunningDemo
from chaos.demo.shared_list.routes import LIST_PATH
from dynamo.local.advice import list_startup_warnings
from dynamo.local.node_process import NodeProcess, ProcessState
from dynamo.local.readiness import ask_for_removed_nodes
from dynamo.process.signals import make_stop_signal_event, run_unless_stopped

_POLL_S: Final = 0.25
_CART_PATH: Final = "/buckets/carts/keys/ann/versions"


async def run_until_signal(
    starting: AbstractAsyncContextManager[RunningDemo], say: LinePrinter
) -> None:
    """Run a demo until Ctrl-C or another signal that stops a local cluster."""

    async def serve() -> None:
        async with starting as demo:
            with publish_url(demo.url, demo.cluster.data_dir):
                say("\n".join(_first_steps(demo)))
                await _announce_deaths(demo.cluster, say)

    await run_unless_stopped(make_stop_signal_event(), serve())
    say("The demo has stopped. Its data is kept for the next start; use --fresh to delete it.")


async def _announce_deaths(cluster: ClusterControl, say: LinePrinter) -> None:
    """Report each node that exits unexpectedly, until cancelled."""
    known: set[NodeProcess] = set()
    while True:
        dead = _nodes_in_state(cluster, ProcessState.DIED)
        if exits := {node: describe_exit(node) for node in dead if node not in known}:
            # A node also exits by itself once it has left the cluster.
            removed = await ask_for_removed_nodes(_nodes_in_state(cluster, ProcessState.SERVING))
            for node, description in exits.items():
                if node.name not in removed:
                    say(description)
                    say(
                        f"See {node.log_path}, and restart it with `dynamo demo start {node.name}`."
                    )
        known = set(dead)
        await asyncio.sleep(_POLL_S)


def _nodes_in_state(cluster: ClusterControl, state: ProcessState) -> list[NodeProcess]:
    return [node for node in cluster.nodes.values() if node.state is state]


def _first_steps(demo: RunningDemo) -> Iterator[str]:
    yield from list_startup_warnings(demo.cluster.nodes.values())
    for name, node in demo.cluster.nodes.items():
        port = node.config.redis_port
        yield f"{name}: HTTP on {node.url}" + (f", Redis on port {port}" if port else "")
    names = list(demo.cluster.nodes)
    if len(names) > 1:
        source, target = names[0], names[-1]  # the suggested partition cuts this link
        yield f"Inspect the link from {source} to {target} in {demo.cluster.proxy_name}:"
        yield f"  curl {demo.cluster.link_url(source, target)}"
    yield f"\nOpen {demo.url} to watch the cluster and take the tour."
    yield f"At {demo.url}{LIST_PATH}, two users edit a shared list through different nodes."
    if demo.why_no_consistent:
        yield demo.why_no_consistent
    yield "\nTry this in a second terminal, in the same directory:"
    setup, command = shell_invocation(Path(sys.prefix), Path(sys.executable))
    yield from (f"  {line}" for line in setup)
    yield from (f"  {step}" for step in _suggest_commands(demo.cluster, command))
    yield f"\nRun `{command} demo --help` to list all subcommands. Press Ctrl-C to stop the demo."


def _suggest_commands(cluster: ClusterControl, command: str) -> Iterator[str]:
    """Shell commands that create a conflict. `command` is how the user runs `dynamo`."""
    names = list(cluster.nodes)
    left, right = names[: len(names) // 2], names[len(names) // 2 :]
    if not left:
        yield f"{command} demo add"
        yield f"{command} gossip --node {names[0]}"
        return
    yield f"{command} demo split {','.join(left)} {','.join(right)}"
    for item, side in (("milk", left), ("tea", right)):
        url = cluster.url(side[0]) + _CART_PATH
        if len(side) == 1:
            url += "?w=1"
        yield shlex.join(["curl", "-X", "PUT", "-d", json.dumps({"value": item}), url])
    yield f"{command} get carts ann --node {left[0]} --strict"
    yield f"{command} demo heal"
    yield f"curl {cluster.url(left[0])}{_CART_PATH}"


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
