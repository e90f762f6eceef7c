"""Fakes of a cluster, its mesh and its observer. Tests control them, and they record each call.

cluster = Cluster()
cluster.divided("n1", "n2 n3")  # the partition as the nodes see it
stage = cluster.stage()
...
assert cluster.done == ["links: n1>n2 ...", ...]
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import cast

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import KeyPlacement, ReplicaState, TimeBounds
from chaos.clusters.observer import ObjectKey
from chaos.clusters.real import disks
from chaos.clusters.real.cluster import RealCluster
from chaos.experiments.trial.context import TrialContext
from chaos.experiments.trial.deployments.deployment import Deployment
from chaos.experiments.trial.plan import ClientPlan, TrialPlan
from chaos.experiments.trial.sampling import Sampler
from chaos.faults.links import Link, LinkEffect
from chaos.workloads.clients.lab_client import LabClient, TrialRequests
from dynamo.core.ids import Address, NodeId
from dynamo.errors import Overloaded, StartupError
from dynamo.local.server_process import ProcessState
from dynamo.settings.schema import NodeConfig

MODE = ConsistencyMode(r=2, w=2, sloppy=True)
NAMES = ("n1", "n2", "n3")

FIGURES = {
    "up": 3.0,
    "hints_held": 0.0,
    "hints_stored_total": 0.0,
    "hints_delivered_total": 0.0,
    "hints_superseded_total": 0.0,
    "hints_expired_total": 0.0,
    "requests_from_peers_total": 0.0,
}


class Clock:
    """Shows a second more at each look, so every edge has a length, and none is like another."""

    def __init__(self) -> None:
        self.now_s = 0.0

    def __call__(self) -> float:
        self.now_s += 1
        return self.now_s


@dataclass
class Node:
    """A fake node process that records each operation in `done`."""

    name: str
    done: list[str]
    state: str = "serving"
    comes_back: bool = True
    is_wipeable: bool = True
    exit_status: int = 3
    last_line: str = "Error: no such disk"

    def __post_init__(self) -> None:
        self.config = NodeConfig(node_id=NodeId(self.name), data_dir=Path(self.name))
        self.url = f"http://{self.name}"

    def __setattr__(self, name, value):
        super().__setattr__(name, ProcessState(value) if name == "state" else value)

    @property
    def pid(self):
        return None if self.state in ("stopped", "died") else 7

    async def kill(self) -> None:
        if self.state != "stopped":
            self._become("stopped", "killed")

    async def stop(self) -> None:
        self._become("stopped", "stopped")

    def pause(self) -> None:
        self._become("paused", "paused")

    def resume(self) -> None:
        self._become("serving", "resumed")

    def wipe(self) -> None:
        if not self.is_wipeable:
            raise StartupError(f"{self.name} cannot remove its data")
        self.done.append(f"{self.name} wiped")

    def reconfigure(self, change: Callable[[NodeConfig], NodeConfig]) -> None:
        self.config = change(self.config)
        self.done.append(f"{self.name} is {self.config.clock_offset_s:+g} s off")

    async def start(self) -> None:
        if not self.comes_back:
            raise StartupError(f"{self.name} cannot open its store")
        self._become("serving", "started")

    async def ready(self) -> None:
        assert self.state == "serving"

    def last_log_line(self) -> str:
        return self.last_line

    def _become(self, state: str, by: str) -> None:
        self.state = state
        self.done.append(f"{self.name} {by}")


@dataclass
class MeshStandIn:
    """A fake mesh that records the link effects applied to it. `effect` is the most recent one."""

    done: list[str]
    clock_s: Clock
    client_links: frozenset[Link] = frozenset()
    effect: LinkEffect = field(default_factory=LinkEffect)

    async def apply(self, name: str, effect: LinkEffect) -> TimeBounds:
        from_s = self.clock_s()
        await asyncio.sleep(0)  # as the real one, it does not come about at once
        self.effect = effect
        self.done.append(f"links: {' '.join(map(str, sorted(effect.links))) or 'healed'}")
        return TimeBounds(from_s=from_s, until_s=self.clock_s())


@dataclass
class Eyes:
    """What an observer is to see.

    Attributes:
        seen: figures by node; those that are not there do not answer.
        peer_statuses: whom each node takes for up.
        unlike: how many objects are divergent.
        equal_after: how many looks it takes until all is equal.
        broken: what looking ends with, if not with a figure.
    """

    seen: dict[str, dict[str, float]]
    peer_statuses: dict[str, set[str]]
    unlike: int | None = 0
    equal_after: int = 0
    broken: Exception | None = None
    looks: int = 0

    async def read_stats(self, nodes: Iterable[str]) -> dict[str, dict[str, float]]:
        if self.broken is not None:
            raise self.broken
        return {node: dict(self.seen[node]) for node in nodes if node in self.seen}

    async def read_members_up(self, node: str) -> frozenset[str]:
        self.looks += 1
        if node not in self.peer_statuses:
            raise Overloaded(f"{node} does not answer")
        return frozenset(self.peer_statuses[node])

    async def locate_objects(
        self, places: Iterable[ObjectKey], *nodes: str
    ) -> tuple[KeyPlacement, ...]:
        return tuple(
            KeyPlacement(bucket=bucket, key=key, primaries=NAMES, stand_ins=())
            for _, bucket, key in places
        )

    async def count_divergent_objects(
        self, places: Iterable[ObjectKey], primaries: Mapping[ObjectKey, Sequence[str]]
    ) -> int | None:
        return self.unlike

    async def are_replicas_equal(self, nodes: Sequence[str]) -> bool:
        self.equal_after -= 1
        return self.equal_after < 0

    async def dump_replicas(
        self,
        nodes: Sequence[str],
        places: Sequence[ObjectKey],
        primaries: Mapping[ObjectKey, Sequence[str]],
    ) -> tuple[ReplicaState, ...]:
        return tuple(
            ReplicaState(
                node=node, bucket=bucket, key=key, primary=node in primaries[place], digest=None
            )
            for node in nodes
            for place in places
            for _, bucket, key in [place]
        )


class Cluster:
    """Three fake nodes that are healthy until a test changes their state.

    Attributes:
        done: the operations applied to nodes and links, in order.
        progress: the progress messages that were reported.
    """

    def __init__(self, addresses: Mapping[Link, Address] | None = None) -> None:
        self.done: list[str] = []
        self.progress: list[str] = []
        self.clock_s = Clock()
        self.nodes = {name: Node(name, self.done) for name in NAMES}
        self.mesh = MeshStandIn(self.done, self.clock_s, frozenset(addresses or ()))
        self.observer = Eyes(
            seen={name: dict(FIGURES) for name in NAMES},
            peer_statuses={name: set(NAMES) for name in NAMES},
        )
        self.login = {}
        self.link_bytes = {"n1>n2": 7}
        self.address_of = (addresses or {}).get
        self.cluster = RealCluster(lambda: self.nodes, self.mesh, self.observer, self.clock_s)
        self.sampler = Sampler(self.lab, self.clock_s)

    @property
    def lab(self) -> Deployment:
        return cast("Deployment", self)

    async def has_converged(self, nodes: Sequence[str]) -> bool:
        return await self.observer.are_replicas_equal(nodes)

    async def count_link_bytes(self) -> Mapping[str, int]:
        return self.link_bytes

    async def wait_for_checkpoint(self, node: str, within_s: float) -> bool:
        return await disks.wait_for_store_write(self.nodes[node], within_s)

    def divided(self, *sides: str) -> None:
        """Have the nodes take those of their side for up, and no others."""
        for side in map(str.split, sides):
            self.observer.peer_statuses.update({node: set(side) for node in side})

    def stage(self, *, convergence_s_max: float = 30.0) -> TrialContext:
        plan = TrialPlan(
            name="trial",
            title="made up",
            modes=(MODE,),
            clients=(ClientPlan(name="c1", side="A", nodes=NAMES),),
            expected_s=1.0,
            nodes=NAMES,
            convergence_s_max=convergence_s_max,
        )
        history = TrialRequests(asyncio.get_running_loop().time)
        return TrialContext(
            plan,
            self.lab,
            sampler=self.sampler,
            history=history,
            clients={"c1": LabClient("c1", "A", {"n1": "http://127.0.0.1:1"}, history, 0.05)},
            rng=Random(1),
            clock_s=self.clock_s,
            say=self.progress.append,
        )


class Silent:
    """Progress that nobody waits for."""

    def begin(self, plan: object) -> None:
        pass

    def print_line(self, text: str) -> None:
        pass
