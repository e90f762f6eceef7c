"""The common interface for injecting faults into a real or simulated cluster.

    await cluster.inject(Fault.parse("split n1,n2"), key)
    await cluster.wait_until_faults_noticed()
    ...
    await cluster.heal(key)
    await cluster.wait_for_handoff()

The active faults describe the desired state, and `apply_faults` reconciles the links and nodes with
it. Faults can therefore overlap and end in any order: a node that two faults have killed restarts
when both have ended.
"""

import asyncio
from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from typing import ClassVar, Final

from chaos.checkers.recordings.recording import TimeBounds, region_of
from chaos.clusters.cluster_state import ClusterState
from chaos.clusters.local.waiting import wait_until
from chaos.errors import ClusterError, NodeLost, SettingError
from chaos.faults.active import ActiveFaults
from chaos.faults.fault import Fault
from chaos.faults.kinds import FaultScope, kinds_in
from chaos.faults.links import LinkEffect, all_links
from chaos.faults.switches import MECHANISMS, SWITCHES, Switches
from dynamo.errors import DynamoError
from dynamo.local.server_process import ProcessState

FILES_ROLLED_BACK: Final = "files that a power cut took something from"
OLD_DISKS_REFUSED: Final = "old disks on which a node refused to run"

_REFUSAL_S_MAX: Final = 4.0
"""How long to wait for a serving node to detect that its disk is an old snapshot, and exit."""

_DISK_RETRY_S: Final = 1.1
"""A node with a full disk retries it once per second, and rejects writes in the meantime."""

NodeFaults = Mapping[str, Fault]
"""One node's faults, by kind."""


class Cluster(ABC):
    """A running cluster and its active faults.

    Attributes:
        faults: the faults that should be active. Call `apply_faults` after changing them.
        clients: the names of the clients whose links can be broken.
        counts: counters of the faults' effects, under `FILES_ROLLED_BACK` and `OLD_DISKS_REFUSED`.
    """

    wait_s_max: ClassVar[float]
    """How long to wait for the nodes to notice a change, or to repair the damage."""

    def __init__(self, clients: Sequence[str], clock_s: Callable[[], float]) -> None:
        self.faults = ActiveFaults()
        self.clients = clients
        self.counts = Counter[str]()
        self._clock_s = clock_s
        self._switches: Switches = {}
        self._applied: dict[str, NodeFaults] = {}
        self._requested: dict[str, NodeFaults] = {}
        self._wiped = set[str]()  # wiped nodes that have not been seen serving since
        self._node_locks = defaultdict[str, asyncio.Lock](asyncio.Lock)

    def add_fault(self, fault: Fault, key: object = None) -> object:
        """Add a fault to `faults`, as `ActiveFaults.begin` does, without applying it yet.

        Returns its key. The caller must also run `repeat_fault` for a fault that repeats.

        Raises:
            SettingError: the fault is invalid, or this cluster does not support it.
        """
        fault = fault.resolve_nodes(self.nodes, self.clients)
        if reason := self.why_impossible(fault):
            raise SettingError(f"`{fault}` is not supported by this cluster: {reason}")
        return self.faults.begin(key, fault, self.nodes, self.clients)

    async def inject(self, fault: Fault, key: object = None) -> TimeBounds:
        """Inject a fault, which `heal(key)` ends. See `add_fault` and `apply_faults` for errors."""
        self.add_fault(fault, key)
        return await self.apply_faults()

    async def heal(self, key: object) -> TimeBounds:
        """End a fault. See `apply_faults` for errors."""
        self.faults.end_by_key(key)
        return await self.apply_faults()

    async def repeat_fault(
        self, fault: Fault, key: object, lock: AbstractAsyncContextManager[object] | None = None
    ) -> AsyncIterator[bool]:
        """End and begin the occurrences of a repeating fault, for as long as it is in `faults`.

        The first occurrence has just begun. Each change is made under `lock`, and then yields
        whether an occurrence has begun. If a node takes too long to restart, the occurrences that
        were due in the meantime are skipped.

        Raises:
            NodeLost: one of the fault's nodes exited unexpectedly. Also see `apply_faults`.
        """
        assert fault.every_s is not None
        assert fault.lasts_s is not None
        first_s = self._clock_s()
        is_active = True
        while True:
            until_next_s = fault.every_s - (self._clock_s() - first_s) % fault.every_s
            await asyncio.sleep(fault.lasts_s if is_active else until_next_s)
            is_active = not is_active
            async with lock or nullcontext():
                if key not in self.faults:
                    return
                for node in fault.nodes if fault.scope is FaultScope.PROCESS else ():
                    if self.state_of(node) is ProcessState.DIED:  # a kill would hide the crash
                        raise NodeLost(self.describe_exit(node))
                self.faults.set_dormant(key, is_dormant=not is_active)
                await self.apply_faults()
            yield is_active

    def switch_repairs(self, changes: Switches) -> None:
        """Enable or disable repair mechanisms on all nodes, including those that start later.

        Raises:
            SettingError: the nodes do not support switches.
        """
        switches = {**self._switches, **changes}
        self._apply_switches(switches)
        self._switches = switches

    @property
    def switches(self) -> Switches:
        """The state of each switch: as it was last set, or else as in the nodes' settings."""
        return {name: self._switches.get(name, self._is_configured(name)) for name in SWITCHES}

    @property
    def repairs(self) -> Switches:
        """Whether each repair mechanism is enabled."""
        return {name: state for name, state in self.switches.items() if name in MECHANISMS}

    async def recover(self) -> None:
        """End all faults, start all nodes, and wait until the replicas have converged."""
        self.faults.end_kinds()
        await self.apply_faults(also=self.nodes)
        await self.wait_for_handoff()
        await self.wait_until_replicas_equal()

    async def apply_faults(self, also: Collection[str] = ()) -> TimeBounds:
        """Make the links and nodes match `faults`. Returns the interval in which that took effect.

        Updates the nodes whose faults have changed since the last call, and the nodes in `also`. A
        node in `also` is restarted even if it exited unexpectedly. Concurrent calls are allowed.

        Raises:
            NodeLost: a node failed to restart.
            MeshError, ClusterError: a link or a disk cannot be changed.
        """
        from_s = self._clock_s()
        wanted = {node: self.faults.faults_of_node(node) for node in self.nodes}
        due = {*also, *(n for n in self._wiped if self.state_of(n) is ProcessState.STARTING)}
        changed = [n for n in wanted if n in due or wanted[n] != self._requested.get(n, {})]
        self._requested = dict(wanted)
        link_bounds = await self._apply_to_links()
        if not changed:
            return link_bounds or TimeBounds(from_s=from_s, until_s=self._clock_s())
        changes = (self._apply_to_node(node, revives=node in also) for node in changed)
        failures = await asyncio.gather(*changes, return_exceptions=True)
        await self._apply_to_links()
        for failure in filter(None, failures):
            raise failure
        return TimeBounds(from_s=from_s, until_s=self._clock_s())

    async def _apply_to_links(self) -> TimeBounds | None:
        dead = [node for node, faults in self._applied.items() if _are_deadly(faults)]
        effect = self.faults.link_effect(all_links(self.nodes, self.clients))
        return await self._set_links(effect, dead)

    async def _apply_to_node(self, node: str, *, revives: bool) -> None:
        async with self._node_locks[node]:
            before = self._applied.get(node, {})
            wanted = self.faults.faults_of_node(node)
            if self.state_of(node) is ProcessState.DIED and not (revives or _are_deadly(wanted)):
                return  # a restart would hide the crash
            self._applied[node] = wanted
            if "old-disk" in wanted.keys() - before.keys():
                await self._take_snapshot(node)
            elif "old-disk" in before.keys() - wanted.keys():
                await self._try_old_disk(node)
            if _are_deadly(wanted):
                await self._kill(node, loses_power="power-cut" in wanted.keys() - before.keys())
            if "wipe" in wanted.keys() - before.keys():
                await self._wipe(node)
                self._wiped.add(node)
            if (clock := wanted.get("clock")) != before.get("clock"):
                await self._set_clock(node, clock.offset_s if clock else 0.0)
            if not _are_deadly(wanted):
                await self._start(node, waits=(can_serve := self._can_serve(node)))
                if can_serve:
                    self._wiped.discard(node)
                self._set_disk(node, wanted)
                self._set_paused(node, is_paused="pause" in wanted)
            if "fill-disk" in before.keys() - wanted.keys():
                await asyncio.sleep(_DISK_RETRY_S)

    async def _try_old_disk(self, node: str) -> None:
        """Start the node on its snapshot, expecting it to exit. Then wipe it, as operators must."""

        async def has_exited() -> bool:
            return self.state_of(node) is ProcessState.DIED

        await self._kill(node, loses_power=False)
        await self._restore_snapshot(node)
        with suppress(NodeLost):
            await self._start(node, waits=True)
        if self._reachable_peers(node):  # only a peer can tell it that its disk is old
            has_refused = await wait_until(has_exited, within_s=_REFUSAL_S_MAX)
            self.counts[OLD_DISKS_REFUSED] += int(has_refused)
        await self._kill(node, loses_power=False)
        await self._wipe(node)
        self._wiped.add(node)

    def _can_serve(self, node: str) -> bool:
        """Whether the node can start to serve under the active faults.

        A wiped node must reach one peer that was not wiped, or else all peers, with which it founds
        a new cluster.
        """
        if node not in self._wiped:
            return True
        peers = self._reachable_peers(node)
        return bool(peers - self._wiped) or len(peers) == len(self.nodes) - 1

    def _reachable_peers(self, node: str) -> set[str]:
        """The other nodes whose replies reach `node` under the active faults."""
        unanswered = self.state().unanswered_pairs
        return {
            other
            for other in self.nodes
            if other != node
            and (node, other) not in unanswered
            and not self.faults.faults_of_node(other).keys() & kinds_in(FaultScope.PROCESS)
        }

    # -- waits; each raises `ClusterError` after `wait_s_max` --------------------------------------

    def state(self) -> ClusterState:
        """Return the state of each node, and the active faults."""
        nodes = {node: (self.url(node), self.state_of(node)) for node in self.nodes}
        return ClusterState.of(nodes, self.faults)

    async def wait_until_faults_noticed(self) -> None:
        """Wait until every node's failure detector reflects the active faults."""

        async def why_unnoticed() -> str:
            state = self.state()
            for node, shown in state.nodes.items():
                if shown.state == ProcessState.STARTING and self._can_serve(node):
                    return f"{node} is still starting"
            for node in state.serving_nodes:
                up = await self._ask_peers_up(node)
                for other in (peer for peer in state.nodes if region_of(peer) == region_of(node)):
                    if state.expects_up(node, other) not in (None, other in up):
                        return f"{node} still reports {other} as {'up' if other in up else 'down'}"
            return ""

        await self._wait_until_clear(why_unnoticed)

    async def wait_for_handoff(self) -> None:
        """Wait until the faults are noticed, and all deliverable hints are delivered."""

        async def why_undelivered() -> str:
            state = self.state()
            for holder in state.serving_nodes:
                for target in await self._ask_hint_targets(holder):
                    if state.expects_up(holder, target):
                        return f"{holder} still holds hints for {target}"
            return ""

        await self.wait_until_faults_noticed()
        if self.repairs["hinted_handoff"]:
            await self._wait_until_clear(why_undelivered)

    async def wait_until_replicas_equal(self) -> None:
        """Wait until all replicas are equal."""
        await self._wait_until_clear(self._why_replicas_differ)

    async def _wait_until_clear(self, why_not_yet: Callable[[], Awaitable[str]]) -> None:
        reason = "the nodes are not responding"

        async def is_clear() -> bool:
            nonlocal reason
            try:
                reason = await why_not_yet()
            except DynamoError as error:
                reason = str(error)
            return not reason

        if not await wait_until(is_clear, within_s=self.wait_s_max):
            raise ClusterError(
                "the change was applied, but the cluster did not settle within"
                f" {self.wait_s_max:g} s: {reason}"
            )

    # -- methods that differ between real and simulated nodes --------------------------------------

    @property
    @abstractmethod
    def nodes(self) -> Sequence[str]:
        """The names of all nodes, running or not."""

    @abstractmethod
    def url(self, node: str) -> str:
        """The node's direct HTTP address, which no link fault affects."""

    @abstractmethod
    def state_of(self, node: str) -> ProcessState:
        """Return the state of the node's process."""

    @abstractmethod
    def describe_exit(self, node: str) -> str:
        """Explain why a node exited unexpectedly."""

    @abstractmethod
    def why_impossible(self, fault: Fault) -> str:
        """Explain why this cluster does not support the fault, and suggest an alternative.

        Returns "" if the fault is supported.
        """

    @abstractmethod
    def _is_configured(self, mechanism: str) -> bool:
        """Whether the nodes' settings enable a repair mechanism."""

    @abstractmethod
    def _apply_switches(self, switches: Switches) -> None:
        """Make these switches override the settings of all present and future nodes."""

    @abstractmethod
    async def _set_links(self, effect: LinkEffect, dead: Collection[str]) -> TimeBounds | None:
        """Replace all link faults with `effect`. `dead` nodes refuse client connections."""

    @abstractmethod
    async def _start(self, node: str, *, waits: bool) -> None:
        """Start the node if it is down. With `waits`, wait until it serves. Raises `NodeLost`."""

    @abstractmethod
    async def _kill(self, node: str, *, loses_power: bool) -> None:
        """Kill the node if it is running."""

    @abstractmethod
    def _set_paused(self, node: str, *, is_paused: bool) -> None:
        """Pause or resume a running node."""

    @abstractmethod
    async def _set_clock(self, node: str, offset_s: float) -> None:
        """Set the node's clock. This may stop the node."""

    @abstractmethod
    def _set_disk(self, node: str, faults: NodeFaults) -> None:
        """Apply the disk faults among `faults` to a running node, and end its other disk faults."""

    @abstractmethod
    async def _wipe(self, node: str) -> None:
        """Erase a dead node's disk."""

    @abstractmethod
    async def _take_snapshot(self, node: str) -> None:
        """Copy the node's disk."""

    @abstractmethod
    async def _restore_snapshot(self, node: str) -> None:
        """Replace a dead node's disk with its snapshot."""

    @abstractmethod
    async def _ask_peers_up(self, node: str) -> Collection[str]:
        """The nodes that this node considers up, including itself."""

    @abstractmethod
    async def _ask_hint_targets(self, node: str) -> Collection[str]:
        """The nodes for which a node holds hints."""

    @abstractmethod
    async def _why_replicas_differ(self) -> str:
        """Why the replicas are not equal yet; "" if they are."""


def _are_deadly(faults: NodeFaults) -> bool:
    return any(
        fault.scope is FaultScope.PROCESS and fault.kind != "pause" for fault in faults.values()
    )
