"""The `Cluster` implementation for real processes, whose links go through proxies."""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import cast

from chaos.checkers.recordings.recording import TimeBounds
from chaos.clusters.cluster import FILES_ROLLED_BACK, Cluster, NodeFaults
from chaos.clusters.cluster_state import ClusterState
from chaos.clusters.observer import Observer
from chaos.clusters.proxies.mesh import ProxyMesh
from chaos.clusters.proxies.outside_changes import OutsideChanges
from chaos.clusters.real import disks, logs, switch_file
from chaos.clusters.real.power_cut import roll_back_unsynced_writes
from chaos.errors import ClusterError, NodeLost
from chaos.faults.fault import Fault
from chaos.faults.kinds import FaultScope
from chaos.faults.links import LinkEffect
from chaos.faults.switches import Switches
from dynamo.errors import StartupError
from dynamo.local.node_process import NodeProcess
from dynamo.local.server_process import ProcessState, ServerProcess


class RealCluster(Cluster):
    """Server processes on this machine. Disk and clock faults work only on this store's nodes.

    Attributes:
        outside_changes: what `read_outside_changes` last found. `state` includes it.
    """

    wait_s_max = 30.0  # typically takes two seconds

    def __init__(
        self,
        processes: Callable[[], Mapping[str, ServerProcess]],
        mesh: ProxyMesh,
        observer: Observer,
        clock_s: Callable[[], float],
        *,
        synced_copies: Path | None = None,
    ) -> None:
        """`processes` returns the servers by name.

        `synced_copies` is the directory with the last synced content of their files, to which a
        power cut rolls back (`power_cut.py`). Without it, power cuts are impossible.
        """
        super().__init__(sorted({link.source for link in mesh.client_links}), clock_s)
        self._processes = processes
        self._mesh = mesh
        self._observer = observer
        self._synced_copies = synced_copies
        self._effect = LinkEffect()
        self._with_disk_faults = set[str]()
        self.outside_changes = OutsideChanges()

    async def read_outside_changes(self) -> None:
        """Look for changes that were made through the proxy's API. Raises `MeshError`."""
        self.outside_changes = await self._mesh.read_outside_changes(self.nodes)

    def state(self) -> ClusterState:
        return self.outside_changes.apply_to(self.injected_state())

    def injected_state(self) -> ClusterState:
        """The state without the changes that were made through the proxy's API."""
        return super().state()

    @property
    def nodes(self) -> Sequence[str]:
        return list(self._processes())

    def url(self, node: str) -> str:
        return self._processes()[node].url

    def state_of(self, node: str) -> ProcessState:
        return self._processes()[node].state

    def describe_exit(self, node: str) -> str:
        return logs.describe_exit(self._processes()[node])

    def why_impossible(self, fault: Fault) -> str:
        if fault.kind == "lose-replies" and not self.clients:
            return (
                "clients connect to these nodes directly, so replies cannot be dropped; use a"
                " fixture"
            )
        return why_impossible_on_real_nodes(fault, tracks_syncs=self._synced_copies is not None)

    def _node(self, node: str) -> NodeProcess:
        return cast("NodeProcess", self._processes()[node])

    def _is_configured(self, mechanism: str) -> bool:
        nodes = (
            process for process in self._processes().values() if isinstance(process, NodeProcess)
        )
        return all(getattr(node.config, mechanism) for node in nodes)

    def _apply_switches(self, switches: Switches) -> None:
        for path in {
            switch_file.path_for_node(self._node(name).settings_path) for name in self.nodes
        }:
            switch_file.write_switches(path, switches)

    async def _set_links(self, effect: LinkEffect, dead: Collection[str]) -> TimeBounds | None:
        # A proxy would accept the connection. A refusal tells a client that nothing was sent.
        to_dead = {link for link in self._mesh.client_links if link.target in dead}
        effect = replace(effect, refused=effect.refused | to_dead)
        if effect == self._effect and not self.outside_changes.undone:
            return None
        self._effect = effect
        bounds = await self._mesh.apply("faults", effect)
        if self.outside_changes:  # the mesh has just overwritten them
            await self.read_outside_changes()
        return bounds

    async def _start(self, node: str, *, waits: bool) -> None:
        process = self._processes()[node]
        try:
            if process.pid is None:
                await process.start()
            if waits and process.state is ProcessState.STARTING:
                await process.wait_until_ready()
        except StartupError as error:
            if process.state is ProcessState.STARTING:
                raise NodeLost(f"{node} is still starting: {error}") from error
            why = logs.describe_exit(process) if process.state is ProcessState.DIED else error
            raise NodeLost(f"node failed to restart: {why}") from error

    async def _kill(self, node: str, *, loses_power: bool) -> None:
        await self._processes()[node].kill()
        if loses_power and self._synced_copies:
            data_dir = disks.data_dir(self._node(node))
            files = await asyncio.to_thread(
                roll_back_unsynced_writes, data_dir, self._synced_copies
            )
            self.counts[FILES_ROLLED_BACK] += len(files)

    def _set_paused(self, node: str, *, is_paused: bool) -> None:
        process = self._processes()[node]
        if is_paused != (process.state is ProcessState.PAUSED):
            (process.pause if is_paused else process.resume)()

    async def _set_clock(self, node: str, offset_s: float) -> None:
        await self._node(node).stop()  # a node reads the offset only when it starts
        self._node(node).reconfigure(lambda config: replace(config, clock_offset_s=float(offset_s)))

    def _set_disk(self, node: str, faults: NodeFaults) -> None:
        if any(fault.scope is FaultScope.DISK for fault in faults.values()):
            self._with_disk_faults.add(node)
        if node in self._with_disk_faults:
            delay_ms = faults["slow-disk"].delay_ms if "slow-disk" in faults else 0
            disks.set_disk_faults(
                self._node(node), is_full="fill-disk" in faults, delay_ms=delay_ms
            )

    async def _wipe(self, node: str) -> None:
        try:
            await asyncio.to_thread(self._node(node).wipe)
        except StartupError as error:
            raise ClusterError(f"cannot wipe the disk: {error}") from error

    async def _take_snapshot(self, node: str) -> None:
        await disks.take_snapshot(self._node(node))

    async def _restore_snapshot(self, node: str) -> None:
        await self._wipe(node)
        disks.restore_snapshot(self._node(node))

    async def _ask_peers_up(self, node: str) -> Collection[str]:
        return await self._observer.read_members_up(node)

    async def _ask_hint_targets(self, node: str) -> Collection[str]:
        return await self._observer.count_hints(node)

    async def _why_replicas_differ(self) -> str:
        serving = self.state().serving_nodes
        if rebuilding := await self._observer.find_rebuilding_nodes(serving):
            return f"{rebuilding[0]} is still being rebuilt"
        if self.repairs["hinted_handoff"]:
            are_equal = await self._observer.are_replicas_equal(serving)
        else:  # the hints remain
            are_equal = await self._observer.has_equal_trees(serving[0])
        return "" if are_equal else "replicas differ, or could not be compared"


def why_impossible_on_real_nodes(fault: Fault, *, tracks_syncs: bool) -> str:
    """Explain why real nodes do not support a fault; "" if they do."""
    if fault.kind == "power-cut" and not tracks_syncs:
        return (
            "disk syncs are tracked only in experiments; use an experiment file or the"
            " dynamo_simulation fixture"
        )
    return ""
