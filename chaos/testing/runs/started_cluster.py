"""A simulated cluster that is started once and then frozen, so that each run can fork it."""

import logging
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager, nullcontext
from typing import Any, Final, TypeVar

from chaos.clusters.local.ports import HOST
from chaos.simulation.front_ends import serve_clients
from chaos.simulation.io_guard import IoGuard, forbid_real_io
from chaos.simulation.loop import VirtualLoop, disable_garbage_collector, shut_down
from chaos.simulation.world import World, WorldOptions, with_slow_heartbeats
from chaos.testing.runs.ports import ClientPorts

T = TypeVar("T")

_PARTITIONS: Final = 64
"""The same partition count as in `dynamo_cluster`, so that a key has the same primaries in both."""

_START_S_MAX: Final = 120.0


class StartedCluster:
    """A simulated cluster that has started and is healthy. Time advances only inside `run`.

    Attributes:
        ports: the nodes' loopback ports; None if the application connects by node name.
    """

    def __init__(self, seed: int, nodes: int, ports: ClientPorts | None = None) -> None:
        options = with_slow_heartbeats(
            WorldOptions(nodes=nodes, seeds=nodes, partitions=_PARTITIONS)
        )
        self.seed = seed
        self.ports = ports
        self.world = World(VirtualLoop(IoGuard(), limit_s=0), seed, options)
        serve_clients(self.world)
        if ports:
            for name, machine in self.world.machines.items():
                machine.settings = {  # the address that Sentinel advertises to clients
                    "redis_advertise_host": HOST,
                    "redis_advertise_port": ports.redis[name],
                }
        self.run(self.world.start_all(), limit_s=_START_S_MAX)

    def run(self, main: Coroutine[Any, Any, T], *, limit_s: float, is_sealed: bool = True) -> T:
        """Let the nodes run until `main` returns. `world.loop.seal` records attempts at real IO.

        Raises:
            SimulationStuck: `main` takes more than `limit_s` of virtual time.
        """
        loop = self.world.loop
        guard = forbid_real_io() if is_sealed else nullcontext(IoGuard())
        with disable_garbage_collector(), _node_logs_silenced(), guard as loop.seal:
            loop.limit_s = loop.time() + limit_s
            return loop.run_until_complete(main)

    def close(self) -> None:
        """Shut down the nodes."""
        with forbid_real_io() as self.world.loop.seal:
            shut_down(self.world.loop)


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
