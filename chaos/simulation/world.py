"""A whole cluster on virtual time: real nodes on simulated machines, determined by one seed.

A `Machine` holds what survives a crash of its node: a name, a disk, a clock that may be wrong.
The nodes run the production code; only the event loop, randomness, network, disk and wall clock are
replaced. Each component has its own random generator, so that a change in one component does not
alter the random numbers of the others.

    world.start("n1"), stop, crash, pause, resume, set_clock             machines
    world.add_duplicate_node("n1")                                       a machine with n1's node id
    world.wipe("n1"), make_disk_ignore_syncs, corrupt                    their disks
    world.network.cut, heal_all, reset                                   links
    world.ask("n1", lambda api: api.objects.get(...))                    a client of that node
    world.call("n1", lambda node: node.coordinator.get(...))             the same, below `api/`
"""

import asyncio
import contextlib
import math
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, TypeVar

from chaos.simulation.admission_beats import AdmissionBeats
from chaos.simulation.links import LatencyProfile
from chaos.simulation.loop import VirtualLoop
from chaos.simulation.network import Network
from chaos.simulation.process import Process, ProcessDied
from chaos.simulation.trace import EventTrace
from dynamo.api.api import Api
from dynamo.core.cluster.backups import BackupInterval
from dynamo.core.cluster.gossip_records import GossipRecord
from dynamo.core.cluster.levels import LEVEL_MAX
from dynamo.core.cluster.placement import PlacementRole
from dynamo.core.ids import Address, NodeId
from dynamo.errors import StartupError
from dynamo.installed import FEATURES
from dynamo.node.node import Node
from dynamo.node.placement.planner import PlacementComputeRunner
from dynamo.rpc.frames import FRAME_BYTES_MAX
from dynamo.rpc.region_wire import PlainRegionWire, RegionWire
from dynamo.rpc.wire import Wire
from dynamo.settings.schema import ClusterConfig, NodeConfig, Seed
from dynamo.storage.disk.lineage import MemoryLineageStore
from dynamo.storage.level_lock import MemoryFeatureLevelLock
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.tables import Table

T = TypeVar("T")

RPC_PORT = 9098

SUPERVISED_S = 1.0
"""How soon a node that has exited with an error is restarted, as by a supervisor."""

EPOCH_MS = 1_700_000_000_000
"""The wall-clock time at the start of a simulation."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WorldOptions:
    """The configuration of a simulated cluster.

    Attributes:
        nodes: the number of nodes, which are named n1, n2, ...
        prefix: the prefix of the node names.
        seeds: the number of seed nodes, which are the first nodes.
        shared: if not 0, the nodes' setting `machine` cycles through this many names: m1, m2, ...
        planning_s: how long it takes to compute a placement.
        partitions: the number of ring partitions.
        commit_s: the minimum and maximum latency of a commit to disk.
        read_s: if given, the stores act as if their data were not cached in memory, and this is the
            minimum and maximum latency of a disk read.
        clocks_ms: the largest skew between the machines' wall clocks.
        weather: latencies between machines.
        cluster: the cluster-wide settings, apart from `partitions`.
        settings: each node's own settings, except for its name, addresses and seeds.
        frame_bytes_max: the maximum size of a message between nodes.
        keep_all: keep every event of the trace as text, to find where two runs diverge.
    """

    nodes: int = 3
    prefix: str = "n"
    seeds: int = 2
    shared: int = 0
    planning_s: float = 0.0
    partitions: int = 32
    commit_s: tuple[float, float] = (0.0005, 0.005)
    read_s: tuple[float, float] | None = None
    clocks_ms: int = 0
    weather: LatencyProfile = field(default_factory=LatencyProfile)
    cluster: ClusterConfig = field(default_factory=ClusterConfig)
    settings: NodeConfig = field(
        default_factory=lambda: NodeConfig(node_id=NodeId("any"), data_dir=Path("any"))
    )
    frame_bytes_max: int = FRAME_BYTES_MAX
    keep_all: bool = False


def with_slow_heartbeats(options: WorldOptions) -> WorldOptions:
    """Return the options with less frequent heartbeats and gossip, which dominate idle CPU use."""
    settings = replace(options.settings, heartbeat_interval_s=2.0, gossip_interval_s=2.0)
    return replace(options, settings=settings)


class _SlowPlanner(PlacementComputeRunner):
    """A planner that takes `takes_s` of virtual time, in place of the real one's thread."""

    def __init__(self, takes_s: float) -> None:
        super().__init__()
        self._takes_s = takes_s

    async def run(self, compute: Callable[[], T]) -> T:
        if self._takes_s:
            await asyncio.sleep(self._takes_s)
        return compute()


class Machine:
    """One node's machine.

    Attributes:
        name: the machine's host name.
        node_id: its node's id; equal to `name`, unless a test simulates a misconfiguration.
        disk: the simulated disk, with the data that is durable.
        lineage: the history of starts on this disk, which reveals a clone or a rollback. It is
            never lost in a power cut, even with `lies`.
        backup: the backup from which its disk was restored, if any.
        level_lock: records the format of the data on the disk.
        level_max: the highest feature level that its software supports.
        seeds: its seed hosts, by node id; None means the first machines of the cluster.
        node: the running node; None between a crash and the next start.
        api: the node's `Api`, which the HTTP and Redis front ends call.
        process: the simulated process of that node.
        starts: the number of times that a node has been started on this machine.
        skew_ms: how far its wall clock is ahead.
        slept_s: how long this machine was suspended while the others ran. Its monotonic clock has
            not counted that time.
        thawed_s: when its process last resumed after a freeze.
        changed_s: when a fault on this machine last began or ended, or is scheduled to end.
        is_sick: its disk or network is hanging or very slow.
        stall_s: returns the extra delay for the next commit to its disk.
        lies: its disk acknowledges writes as durable, but loses them in a power cut.
        lost_s: when its disk last lost data that it had confirmed as durable.
        gave_up: the reason why its node has asked to be stopped; None if it has not asked.
        settings: the settings in which its node differs from the others.
        is_retired: the machine will never run a node again.
    """

    def __init__(self, name: NodeId, node_id: NodeId | None = None) -> None:
        self.name = name
        self.node_id = node_id or name
        self.disk = SimulatedDisk()
        self.lineage = MemoryLineageStore()
        self.backup: BackupInterval | None = None
        self.level_lock = MemoryFeatureLevelLock()
        self.level_max = LEVEL_MAX
        self.seeds: dict[NodeId, str] | None = None
        self.node: Node | None = None
        self.api: Api | None = None
        self.process: Process | None = None
        self.engine: MemoryEngine | None = None
        self.starts = 0
        self.skew_ms = 0
        self.slept_s = self.thawed_s = 0.0
        self.lies = self.is_sick = False
        self.stall_s: Callable[[], float] = lambda: 0.0
        self.lost_s = self.changed_s = -math.inf
        self.gave_up: str | None = None
        self.settings: dict[str, Any] = {}
        self.is_retired = False

    @property
    def is_serving(self) -> bool:
        """Whether its node would accept a client request now."""
        return self.node is not None and self.node.is_serving

    @property
    def is_paused(self) -> bool:
        """Whether its process is paused."""
        return self.process is not None and self.process.is_paused


class World:
    """A simulated cluster: its machines, the network between them, and a trace of events.

    Attributes:
        machines: the machines by name, in creation order.
        network: cuts and heals links.
        trace: the record of all events.
        counts: the metric counters of the node processes that have died.
        cluster: the cluster-wide settings that a node gets when it starts.
        slept_s: how long all machines were suspended together. The loop's clock has not counted it.
        short_of_space_since_s: when a disk first ran short of space, on the clock `true_time_s`.
        placements: every partition placement that a node has used, by its cluster's founding time
            and its epoch.
        on_start: hooks that are awaited in each node's process after it starts, before it joins.
    """

    def __init__(
        self, loop: VirtualLoop, seed: int, options: WorldOptions, beside: "World | None" = None
    ) -> None:
        """`beside` is another cluster, whose network and trace this one shares."""
        self.loop = loop
        self.options = options
        self.trace: EventTrace = (
            beside.trace if beside else EventTrace(loop.time, keep_all=options.keep_all)
        )
        names = (NodeId(f"{options.prefix}{i + 1}") for i in range(options.nodes))
        self.machines = {name: Machine(name) for name in names}
        self.region_wire: Callable[[Wire], RegionWire] = PlainRegionWire
        self._seed = seed
        self._repair_switches: dict[str, bool] = {}
        self.network: Network = (
            beside.network
            if beside
            else Network(loop, self.rng("network"), options.weather, self.trace)
        )
        self.counts: Counter[str] = Counter()
        self.placements: dict[tuple[int, int], set[GossipRecord]] = {}
        self.on_start: list[Callable[[Machine, Wire], Awaitable[None]]] = []
        self.slept_s = 0.0
        self.short_of_space_since_s = math.inf
        self._crashes = self.rng("crashes")
        clocks = self.rng("clocks")
        for machine in self.machines.values():
            machine.skew_ms = clocks.randint(0, options.clocks_ms)
        self.cluster = replace(options.cluster, partitions=options.partitions)

    def rng(self, label: str) -> random.Random:
        """A random generator that depends only on the world's seed and `label`."""
        return random.Random(f"{self._seed}/{label}")

    def true_time_s(self) -> float:
        """The virtual time since the start, including the time that all machines were suspended."""
        return self.loop.time() + self.slept_s

    def note_fault(self, name: str, text: str) -> None:
        """Record in the trace and in `changed_s` that a fault of a machine begins or ends."""
        self.trace.note_readable_event(text)
        machine = self.machines[NodeId(name)]
        machine.changed_s = max(machine.changed_s, self.loop.time())

    def note_lack_of_space(self) -> None:
        """Record that a disk is short of space, so that checks accept evicted keys from now on."""
        self.short_of_space_since_s = min(self.short_of_space_since_s, self.true_time_s())

    @property
    def names(self) -> list[NodeId]:
        """The names of all machines that are not retired."""
        return [name for name, machine in self.machines.items() if not machine.is_retired]

    # -- node lifecycle ----------------------------------------------------------------------------

    async def start(self, name: str) -> None:
        """Start the node, which then joins the cluster automatically.

        Raises:
            ProcessDied: the node was killed during startup.
        """
        machine = self.machines[NodeId(name)]
        if machine.is_retired:
            return
        assert machine.process is None, f"{name} is already running"
        machine.starts += 1
        label = f"{name}/{machine.starts}"
        self.note_fault(name, f"{name} starts")
        machine.process = process = Process(self.loop, name)
        wire = self.network.attach_process(process)
        disk_rng = self.rng(f"disk/{label}")
        engine = MemoryEngine(
            machine.disk,
            delay_s=lambda: disk_rng.uniform(*self.options.commit_s) + machine.stall_s(),
            queued_bytes_max=self.options.settings.queued_bytes_max,
        )
        if read_s := self.options.read_s:
            engine.set_cold(True)
            engine.read_s = lambda: disk_rng.uniform(*read_s)
        machine.engine = engine

        async def boot() -> None:
            machine.node = Node(
                self.cluster,
                self._config(machine),
                engine=engine,
                lineage=machine.lineage,
                level_lock=machine.level_lock,
                level_max=machine.level_max,
                backup=machine.backup,
                wire=wire,
                region_wire=self.region_wire(wire),
                rng=self.rng(f"node/{label}"),
                wall_ms=lambda: EPOCH_MS + int(self.true_time_s() * 1000) + machine.skew_ms,
                stopwatch_s=lambda: self.loop.time() - machine.slept_s,
                frame_bytes_max=self.options.frame_bytes_max,
                planner=_SlowPlanner(self.options.planning_s),
                features=FEATURES,
            )
            self._apply_repair_switches(machine)
            machine.api = Api(machine.node)
            machine.api.gate.scheduler.on_queued = AdmissionBeats(machine.api.gate).schedule
            machine.node.view.on_placement.append(lambda: self._note_placement(machine))
            await machine.node.start()
            for started in self.on_start:
                await started(machine, wire)

        machine.gave_up = None
        try:
            await process.call(boot())
        except StartupError as error:
            machine.gave_up = str(error)
        else:
            process.spawn(self._serve(machine))

    def switch_repairs(self, switches: Mapping[str, bool]) -> None:
        """Set these fields of `RepairSwitches` on every node, now and whenever one starts."""
        self._repair_switches.update(switches)
        for machine in self.machines.values():
            self._apply_repair_switches(machine)

    def _apply_repair_switches(self, machine: Machine) -> None:
        if machine.node is not None:
            for name, is_enabled in self._repair_switches.items():
                setattr(machine.node.ctx.repairs, name, is_enabled)

    def _note_placement(self, machine: Machine) -> None:
        assert machine.node is not None
        placement = machine.node.view.placement
        known = self.placements.setdefault((placement.born_ms, placement.epoch), set())
        if placement.to_gossip_record() not in known:
            known.add(placement.to_gossip_record())
            members = " ".join(
                f"{n}:{member.state.name}" for n, member in placement.members.items()
            )
            moving = len(placement.targets)
            self.trace.note_readable_event(
                f"{machine.name} uses epoch {placement.epoch}: {moving} move, {members}"
            )

    async def _serve(self, machine: Machine) -> None:
        """Run until the node is removed, as `dynamo serve` does. A failure is put in `gave_up`."""
        node = machine.node
        assert node is not None
        try:
            await node.wait_until_joined()
            await node.wait_until_removed()
        except StartupError as error:
            machine.gave_up = str(error)

    async def restart_exited_nodes(self) -> None:
        """Restart the nodes that gave up, as a supervisor would, and retire the removed ones."""
        for machine in list(self.machines.values()):
            if machine.node is not None and machine.node.view.is_removed(machine.node_id):
                self.retire(machine.name)
            elif machine.gave_up is not None and machine.process is not None:
                self.trace.note_readable_event(machine.gave_up)
                self.crash(machine.name)
                with contextlib.suppress(ProcessDied):
                    await self.start(machine.name)

    async def start_all(self) -> None:
        """Start all stopped nodes at the same moment, and wait until the cluster is healthy."""
        await self._start_stopped()
        await self.wait_until_healthy()

    async def _start_stopped(self) -> None:
        stopped = [machine for machine in self.machines.values() if machine.process is None]
        await asyncio.gather(*(self.start(machine.name) for machine in stopped))

    async def wait_until_healthy(self, *, within_s: float = 30.0) -> None:
        """Wait until every running node serves, sees the others as up, and agrees with them.

        Raises:
            TimeoutError: the cluster did not become healthy in time.
        """
        try:
            async with asyncio.timeout(within_s):
                for node in self.running_nodes():
                    await self.call(node.view.me, lambda node: node.wait_until_joined())
                await until(lambda: not self.describe_disagreements(), within_s=within_s)
        except TimeoutError as error:
            raise TimeoutError(
                "; ".join(["the cluster did not stabilize", *self.describe_disagreements()])
            ) from error

    def crash(self, name: str, *, silent: bool = False) -> None:
        """Kill the node. With `silent` its machine loses power, so its peers are not notified."""
        machine = self.machines[NodeId(name)]
        assert machine.process is not None, f"{name} is not running"
        assert machine.engine is not None
        self.note_fault(name, f"{name} {'loses power' if silent else 'is killed'}")
        self.network.kill(name, silent=silent)
        machine.process.kill()
        machine.engine.crash(self._crashes.randint(0, machine.engine.pending_commit_count))
        if silent and machine.lies:
            self.lose_unsynced_commits(name)
        if machine.node is not None:
            self.counts.update(_counted(machine.node))
        machine.node = machine.api = machine.process = machine.engine = machine.gave_up = None

    async def stop(self, name: str) -> None:
        """Shut the node down as an operator would."""
        self.trace.note_readable_event(f"{name} stops")
        await self.call(name, lambda node: node.stop())
        self.crash(name)

    def add_machine(self, **settings: object) -> NodeId:
        """Add a stopped machine that has all other machines as seed nodes. Returns its name."""
        machine = Machine(NodeId(f"{self.options.prefix}{len(self.machines) + 1}"))
        machine.seeds = {name: name for name in self.names}
        machine.settings = settings
        self.machines[machine.name] = machine
        return machine.name

    def retire(self, name: str) -> None:
        """Power off a machine permanently."""
        machine = self.machines[NodeId(name)]
        if machine.process is not None:
            self.crash(name)
        self.trace.note_readable_event(f"{name} is retired")
        machine.is_retired = True
        machine.lost_s = self.loop.time()

    def wipe(self, name: str) -> None:
        """Erase the disk of a stopped node."""
        machine = self.machines[NodeId(name)]
        assert machine.process is None, f"{name} is still running"
        self.trace.note_readable_event(f"{name} loses its disk")
        machine.disk.wipe()
        machine.lineage = MemoryLineageStore()
        machine.backup = None
        machine.level_lock = MemoryFeatureLevelLock()
        machine.lies = False
        machine.lost_s = self.loop.time()

    def make_disk_ignore_syncs(self, name: str) -> None:
        """Make the disk ignore syncs, so that the next power cut loses all later commits."""
        machine = self.machines[NodeId(name)]
        self.trace.note_readable_event(f"the disk of {name} lies")
        machine.disk.start_losing_fsyncs()
        machine.lies = True

    def lose_unsynced_commits(self, name: str) -> None:
        """Discard everything that the machine's disk has stored since `make_disk_ignore_syncs`."""
        machine = self.machines[NodeId(name)]
        self.trace.note_readable_event(f"{machine.name} loses the tail of its disk")
        machine.disk.lose_unsynced_commits()
        machine.lies = False
        machine.lost_s = self.loop.time()

    def corrupt(self, name: str, table: Table, key: bytes, rng: random.Random) -> None:
        """Flip a bit in a stored record."""
        machine = self.machines[NodeId(name)]
        self.trace.note_readable_event(f"a record in {table.value} of {name} rots")
        machine.disk.corrupt(table, key, rng)
        machine.lost_s = self.loop.time()

    def pause(self, name: str) -> None:
        """Pause the process, as SIGSTOP does."""
        process = self.machines[NodeId(name)].process
        assert process is not None
        self.note_fault(name, f"{name} freezes")
        process.pause()

    def resume(self, name: str) -> None:
        """Resume a paused process."""
        machine = self.machines[NodeId(name)]
        assert machine.process is not None
        self.note_fault(name, f"{name} thaws")
        machine.thawed_s = self.loop.time()
        machine.process.resume()

    def set_clock(self, name: str, skew_ms: int) -> None:
        """Set a machine's wall clock `skew_ms` ahead of the true time."""
        self.note_fault(name, f"the clock of {name} is {skew_ms} ms fast")
        self.machines[NodeId(name)].skew_ms = skew_ms

    def suspend_all(self, for_s: float) -> None:
        """Suspend all machines, as a laptop does: only their wall clocks advance."""
        self.trace.note_readable_event(f"all machines are suspended for {for_s:.1f} s")
        self.slept_s += for_s
        for machine in self.machines.values():
            machine.changed_s = max(machine.changed_s, self.loop.time())

    async def heal_all(self) -> None:
        """End all faults, and wait until the cluster is healthy."""
        await self.end_faults()
        await self.wait_until_healthy()

    async def end_faults(self) -> None:
        """End all faults: heal links, resume processes, reset clocks and start stopped nodes."""
        self.trace.note_readable_event("calm")
        self.network.heal_all()
        for machine in self.machines.values():
            machine.skew_ms = 0
            machine.disk.full = machine.disk.exhausted = False
            if machine.is_paused:
                self.resume(machine.name)
        await asyncio.sleep(SUPERVISED_S)  # by then, all failures due to a full disk have happened
        await self.restart_exited_nodes()
        await self._start_stopped()

    def add_duplicate_node(self, of: str, *, copied: bool = False) -> NodeId:
        """Add a machine with the same node_id as the machine `of`. Returns its host name.

        Args:
            of: the machine whose node_id is duplicated.
            copied: whether the new machine also gets a copy of that machine's disk.
        """
        name = NodeId(f"{of}-twin")
        self.machines[name] = machine = Machine(name, NodeId(of))
        if copied:
            original = self.machines[NodeId(of)]
            machine.disk = original.disk.copy()
            machine.lineage = original.lineage.copy()
        return name

    def _config(self, machine: Machine) -> NodeConfig:
        seeds = machine.seeds or {name: name for name in list(self.machines)[: self.options.seeds]}
        shared = self.options.shared
        number = list(self.machines).index(machine.node_id) if shared else 0
        own: dict[str, Any] = {"machine": f"m{number % shared + 1}" if shared else ""}
        return replace(
            self.options.settings,
            node_id=machine.node_id,
            data_dir=Path(machine.name),
            http_host=machine.name,
            rpc_host=machine.name,
            rpc_port=RPC_PORT,
            seeds=tuple(Seed(node, Address(host, RPC_PORT)) for node, host in seeds.items()),
            **own | machine.settings,
        )

    # -- requests to nodes -------------------------------------------------------------------------

    async def call(self, name: str, request: Callable[[Node], Coroutine[Any, Any, T]]) -> T:
        """Run a request at a node, as its HTTP interface would.

        Raises:
            ProcessDied: the node is not running, or was killed before the request finished.
        """
        machine = self.machines[NodeId(name)]
        if machine.process is None or machine.node is None:
            raise ProcessDied(name)
        node = machine.node

        async def awaited() -> T:
            return await request(node)

        return await machine.process.call(awaited())

    async def ask(self, name: str, request: Callable[[Api], Coroutine[Any, Any, T]]) -> T:
        """Like `call`, but `request` gets the node's `Api`, as the HTTP and Redis front ends do."""
        api = self.machines[NodeId(name)].api
        if api is None:
            raise ProcessDied(name)
        return await self.call(name, lambda _node: request(api))

    def node(self, name: str) -> Node:
        """Return the running node with this name."""
        node = self.machines[NodeId(name)].node
        assert node is not None, f"{name} is not running"
        return node

    def sum_counters(self) -> Counter[str]:
        """Sum the counters of all nodes since the simulation began, including dead processes."""
        counts = self.counts.copy()
        for node in self.running_nodes():
            counts.update(_counted(node))
        return counts

    def running_nodes(self) -> Iterator[Node]:
        """Yield all running nodes."""
        for machine in self.machines.values():
            if machine.node is not None:
                yield machine.node

    def peer_status(self, name: str, of: str) -> str:
        """Return one node's view of another's status: up, suspect or down."""
        return self.node(name).links.heartbeats.peer_status(NodeId(of))

    def describe_disagreements(self) -> list[str]:
        """Describe false suspicions among running nodes, diverging gossip and unfinished moves."""
        running = [node.view.me for node in self.running_nodes()]
        found = [
            f"{node.view.me} reports {name} as {peer_status}"
            for node in self.running_nodes()
            for name in running
            if (peer_status := node.links.heartbeats.peer_status(name)) != "up"
        ]
        if len(self.view_hashes()) > 1:
            found.append("gossip has not converged")
        return found + self.describe_unfinished_moves()

    def describe_unfinished_moves(self) -> list[str]:
        """Describe unfinished joins and transfers that are not waiting for a stopped node."""
        found = []
        running = {node.view.me for node in self.running_nodes()}
        for node in self.running_nodes():
            placement = node.ring.placement
            if placement is None or not running.issuperset(
                placement.replica_nodes - node.view.removed_members()
            ):
                continue
            member = placement.members.get(node.view.me)
            if member is None or member.state is not PlacementRole.STAYS:
                found.append(f"{node.view.me} has not finished joining or leaving")
            if node.view.removed_members() or node.rebalancing.voter.has_pending_proposal:
                found.append(f"{node.view.me} is waiting for the next placement")
            if node.view.replica_count_overrides.is_changing:
                found.append(f"{node.view.me} has an n_val change that is not yet in the placement")
            if placement.targets:
                found.append(
                    f"{node.view.me} reports {len(placement.targets)} partition transfers in"
                    " progress"
                )
        return found

    def view_hashes(self) -> set[bytes]:
        """The distinct hashes of the running nodes' gossip records; one if they all agree."""
        return {node.view.gossip_records.hash for node in self.running_nodes()}


def _counted(node: Node) -> dict[str, int]:
    counters = node.stats.counters
    return {name: getattr(counters, name) for name in counters.__slots__}


async def until(condition: Callable[[], bool], *, within_s: float, every_s: float = 0.01) -> None:
    """Wait until `condition` is true.

    Raises:
        TimeoutError: the condition did not become true in time.
    """
    loop = asyncio.get_running_loop()
    begun_s = loop.time()
    while not condition():
        if loop.time() - begun_s > within_s:
            raise TimeoutError(f"condition not met within {within_s} s")
        await asyncio.sleep(every_s)
