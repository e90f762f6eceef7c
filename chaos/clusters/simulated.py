"""The `Cluster` implementation for simulated nodes.

The simulated network is configured from the same toxics as Toxiproxy, so a link fault has the same
effect on real and simulated nodes.
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from chaos.clusters.cluster import Cluster, NodeFaults
from chaos.errors import NodeLost
from chaos.faults import links
from chaos.faults.fault import Fault
from chaos.faults.links import LinkEffect, Stream, Toxic, ToxicKind
from chaos.faults.switches import Switches
from chaos.simulation import front_ends
from chaos.simulation.links import Cut
from chaos.simulation.world import Machine, World, until
from dynamo.core.ids import NodeId
from dynamo.local.server_process import ProcessState

_JOIN_S_MAX: Final = 5.0
"""How long `_start` waits for a node to serve. A node that is cut off may need much longer."""


def why_impossible_in_simulation(fault: Fault) -> str:
    """Explain why simulated nodes do not support a fault; "" if they do."""
    toxic = fault.make_toxic(Stream.UPSTREAM)
    if toxic is None or toxic.kind is ToxicKind.LATENCY or toxic == links.reset_peer(toxic.stream):
        return ""
    return (
        "the simulated network supports only cuts, delays, packet loss and immediate resets; use"
        " real nodes"
    )


class SimulatedCluster(Cluster):
    """A simulated cluster. The nodes' state is read directly, without sending requests."""

    wait_s_max = 120.0

    def __init__(
        self, world: World, clients: Sequence[str] = (), clock_s: Callable[[], float] | None = None
    ) -> None:
        super().__init__(clients, clock_s or world.loop.time)
        self._world = world
        self._effect = LinkEffect()
        self._snapshots: dict[str, Callable[[], None]] = {}
        self._jitter = world.rng("jitter")
        self._loss = world.rng("packet loss")

    @property
    def nodes(self) -> Sequence[str]:
        return self._world.names

    def url(self, node: str) -> str:
        return front_ends.url(node)

    def state_of(self, node: str) -> ProcessState:
        machine = self._machine(node)
        if machine.process is None:
            return ProcessState.STOPPED
        if machine.gave_up is not None:
            return ProcessState.DIED
        if machine.is_paused:
            return ProcessState.PAUSED
        return ProcessState.SERVING if machine.is_serving else ProcessState.STARTING

    def describe_exit(self, node: str) -> str:
        return f"{node} exited unexpectedly: {self._machine(node).gave_up}"

    def why_impossible(self, fault: Fault) -> str:
        return why_impossible_in_simulation(fault)

    def count_delivered_hints(self) -> int:
        """How many hints the running nodes have delivered."""
        return sum(node.stores.hints.counts.delivered for node in self._world.running_nodes())

    def _machine(self, node: str) -> Machine:
        return self._world.machines[NodeId(node)]

    def _is_configured(self, mechanism: str) -> bool:
        return bool(getattr(self._world.options.settings, mechanism))

    def _apply_switches(self, switches: Switches) -> None:
        self._world.switch_repairs(switches)

    async def _set_links(self, effect: LinkEffect, dead: Collection[str]) -> None:
        before = self._effect
        self._effect = effect
        for link in sorted(before.links | effect.links):
            state = links.link_state_under_effects(link, [effect])
            if state == links.link_state_under_effects(link, [before]):
                continue
            self._world.trace.note_readable_event(f"{link} has {sorted(state.toxics)}")
            for which, stream in zip(Stream, self._world.network.streams(*link), strict=True):
                toxics = [toxic for toxic in state.toxics.values() if toxic.stream is which]
                delays = [
                    toxic
                    for toxic in toxics
                    if toxic.kind is ToxicKind.LATENCY and not (toxic.is_stall or toxic.loss_share)
                ]
                loss_share = sum(toxic.loss_share for toxic in toxics)
                stream.loses_packet = partial(self._draw_loss, loss_share) if loss_share else None
                stream.delay_s = partial(self._draw_delay_s, delays) if delays else None
                stream.resets = any(toxic.kind is ToxicKind.RESET_PEER for toxic in toxics)
                self._world.network.cut_stream(
                    stream, _cut(toxics) if state.enabled else Cut.REFUSE
                )

    def _draw_loss(self, share: float) -> bool:
        return self._loss.random() < share

    def _draw_delay_s(self, delays: Sequence[Toxic]) -> float:
        draw = self._jitter.uniform
        attributes = (toxic.attributes for toxic in delays)
        return (
            sum(toxic["latency"] + draw(-toxic["jitter"], toxic["jitter"]) for toxic in attributes)
            / 1000
        )

    async def _start(self, node: str, *, waits: bool) -> None:
        if self.state_of(node) not in (ProcessState.STOPPED, ProcessState.DIED):
            return
        await self._kill(node, loses_power=False)
        await self._world.start(node)
        with suppress(TimeoutError):
            within_s = _JOIN_S_MAX if waits else 0
            await until(lambda: self.state_of(node) != ProcessState.STARTING, within_s=within_s)
        if self.state_of(node) is ProcessState.DIED:
            raise NodeLost(f"node failed to restart: {self.describe_exit(node)}")

    async def _kill(self, node: str, *, loses_power: bool) -> None:
        if self._machine(node).process is not None:
            self._world.crash(node, silent=loses_power)
        self._set_disk(node, {})  # like a real node, it restarts with a healthy disk

    def _set_paused(self, node: str, *, is_paused: bool) -> None:
        if is_paused != self._machine(node).is_paused:
            (self._world.pause if is_paused else self._world.resume)(node)

    async def _set_clock(self, node: str, offset_s: float) -> None:
        self._world.set_clock(node, round(1000 * offset_s))

    def _set_disk(self, node: str, faults: NodeFaults) -> None:
        machine = self._machine(node)
        machine.disk.full = "fill-disk" in faults
        delay_s = faults["slow-disk"].delay_ms / 1000 if "slow-disk" in faults else 0.0
        machine.stall_s = lambda: delay_s

    async def _wipe(self, node: str) -> None:
        self._world.wipe(node)
        # Like a real node, it gets all nodes as seeds. The default seeds, the first few nodes,
        # could found a second cluster among themselves.
        self._machine(node).seeds = {name: name for name in self._world.names}

    async def _take_snapshot(self, node: str) -> None:
        machine = self._machine(node)
        disk = machine.disk.copy()
        lineage = machine.lineage.copy()

        def restore() -> None:
            machine.disk = disk
            machine.lineage = lineage

        self._snapshots[node] = restore

    async def _restore_snapshot(self, node: str) -> None:
        self._snapshots.pop(node)()

    async def _ask_peers_up(self, node: str) -> Collection[str]:
        return [
            peer
            for peer in self.nodes
            if peer == node or self._world.peer_status(node, peer) == "up"
        ]

    async def _ask_hint_targets(self, node: str) -> Collection[str]:
        return list(self._world.node(node).stores.hints.counts_by_target())

    async def _why_replicas_differ(self) -> str:
        world = self._world
        if world.describe_disagreements():
            return "the nodes disagree about the cluster state"
        if any(node.time.why_unsynchronised for node in world.running_nodes()):
            return "the nodes' clocks are not synchronized"
        if any(node.stores.rebuild.source_count_left for node in world.running_nodes()):
            return "a wiped node is still being rebuilt"
        report = await world.call(
            self.nodes[0],
            lambda node: node.divergence.report(keys_max=0, timeout_s=self.wait_s_max),
        )
        return (
            "" if report.equal else "replicas still differ; check whether a client is still writing"
        )


def _cut(toxics: Sequence[Toxic]) -> Cut | None:
    if any(toxic.kind is ToxicKind.TIMEOUT for toxic in toxics):
        return Cut.DROP
    return Cut.STALL if any(toxic.is_stall for toxic in toxics) else None
