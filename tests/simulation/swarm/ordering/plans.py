"""What a seed draws for a small world in which only the order of commands is judged."""

import random
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.settings.schema import ClusterConfig
from tests.simulation.swarm.ordering.keys import LINEARIZABLE_READS, MIXES, PLAIN_READS
from tests.simulation.swarm.ordering.messages import MessageFaults

PASTS = ("upgrade", "loosen", "backup", "dump")
"""What may have happened to the keys before they are judged; methods of `KeyPasts`."""

EVENTS = ("restart", "freeze", "cut", "clock", "wipe", "move")
"""What may happen amid the commands; methods of `ClusterEvents`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OrderingPlan:
    """One world.

    Attributes:
        mixes, databases: one of each is drawn for a key.
        keys: how many are in use at a time.
        rounds: of `commands` for each key. Before some, dead keys are collected.
        pause_s: mean time between two commands for a key. One takes about 10 ms.
        fickle: the share of commands that go to another node than the last.
        grouped: the share of commands that are a pipeline, and of those that have a twin.
        sequences: how many pipelines or transactions on several keys each round has.
        collects: the share of rounds that wait for the collector.
        has_cut_link: one link is cut throughout, and nothing else fails.
    """

    nodes: int = 3
    mixes: Sequence[str] = MIXES
    databases: Sequence[int] = (PLAIN_READS, LINEARIZABLE_READS)
    keys: int = 3
    rounds: int = 4
    commands: int = 7
    pause_s: float = 0.02
    fickle: float = 0.6
    grouped: float = 0.0
    sequences: int = 0
    ttls_s: Sequence[float] = (0.02, 0.1, 0.5)
    clocks_ms: int = 0
    collects: float = 0.0
    repairs: bool = True
    past: str | None = None
    events: Sequence[str] = ()
    faults: MessageFaults = field(default_factory=MessageFaults)
    has_cut_link: bool = False

    @property
    def has_faults(self):
        """Whether a node or a link fails while commands run."""
        return self.faults != MessageFaults() or bool(set(self.events) - {"move", "clock"})

    @property
    def options(self):
        return WorldOptions(
            nodes=self.nodes,
            seeds=self.nodes,
            partitions=8,
            clocks_ms=self.clocks_ms,
            weather=LatencyProfile(spike_share=0, split_share=0),
            cluster=ClusterConfig(stragglers_s_max=1.0),
            settings=replace(
                WorldOptions().settings,
                replica_timeout_s=1.0,
                gossip_interval_s=1.0,
                read_repair=self.repairs,
                hints_before_reads=self.repairs,
                anti_entropy_interval_s=2.0,
            ),
        )


def draw(seed):
    """What a seed stands for."""
    rng = random.Random(f"{seed}/ordering")
    plan = OrderingPlan(
        nodes=rng.choice([3, 3, 3, 4]),
        mixes=rng.sample(MIXES, 3),
        pause_s=rng.choice([0.003, 0.006, 0.015, 0.04]),
        fickle=rng.choice([0.3, 0.6, 1.0]),
        clocks_ms=rng.choice([0, 50, 400]),
        collects=rng.choice([0.0, 0.0, 0.4]),
        grouped=random.Random(f"{seed}/groups").choice([0.0, 0.15, 0.3]),
        sequences=random.Random(f"{seed}/sequences").choice([0, 0, 3]),
        repairs=rng.random() < 0.5,
    )
    if (choice := rng.random()) < 0.1:
        return replace(plan, has_cut_link=True)
    plan = replace(plan, past=rng.choice(PASTS) if rng.random() < 0.35 else None)
    if choice < 0.25:
        return replace(plan, events=rng.choice([(), (), ["move"], ["clock"]]))
    faults = MessageFaults(
        stranded=rng.choice([0.0, 0.1, 0.3, 0.5]),
        lost=rng.choice([0.0, 0.1, 0.25]),
        slow=rng.choice([0.05, 0.2]),
        unforwarded=rng.choice([0.0, 0.5, 1.0]),
    )
    return replace(plan, faults=faults, events=rng.sample(EVENTS, rng.choice([0, 1, 1, 2])))
