"""Injects and heals faults in a real cluster, for the demo, `exec` and `BreakableCluster`.

    async with ClusterControl(Path("data")) as control:
        print(await control.inject(Fault.parse("split n1,n2 n3,n4,n5")))
        ...
        print(await control.heal())

A *verb* is an operation such as `split`, `kill` or `heal`. Each sets a desired state, and is
therefore idempotent. It returns once every node's failure detector reflects the change, with a
one-line description of the effect on clients. During a network partition, a client is on the same
side as the node that it sends requests to.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from contextvars import ContextVar
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

from msgspec import structs

from chaos.clusters.cluster_state import ClusterState
from chaos.clusters.local.ports import HOST, free_base_port
from chaos.clusters.local.waiting import wait_until
from chaos.clusters.proxies.toxiproxy.install import LinePrinter
from chaos.clusters.real.conflicts import describe_conflicts
from chaos.clusters.real.startup import ADDED_NODES_MAX, reset_cluster, start_proxied_cluster
from chaos.clusters.rebalancing import Primaries, Rebalancing
from chaos.errors import ClusterError, LabError, MeshError, ServerMissing, SettingError
from chaos.faults.active import ActiveFaults
from chaos.faults.fault import Fault, parse_groups
from chaos.faults.kinds import FaultScope, kinds_in
from chaos.faults.links import Link
from chaos.faults.switches import Switches, command_word, describe_mechanisms, describe_switches
from dynamo.client.client import Client
from dynamo.core.reports.wording import list_nodes, pluralize
from dynamo.credentials import NO_LOGIN
from dynamo.errors import DynamoError, StartupError
from dynamo.local.cluster_directory import NODES_DEFAULT
from dynamo.local.node_process import NodeProcess, ProcessState
from dynamo.local.readiness import ask_for_removed_nodes
from dynamo.settings.schema import NodeConfig

_LOCK_WAIT_S_MAX: Final = 60.0
_IN_FLIGHT_S_MAX: Final = 2.0  # for writes and repairs that are already on their way
_LATE_START_POLL_S: Final = 1.0
_HISTORY_MAX: Final = 50
_UNCOUNTED_KINDS: Final = {"wipe", "old-disk", "pause"}
_REPAIR_FIGURES: Final = (
    ["exchange_keys_pulled_total", "exchange_keys_pushed_total"],
    ["read_repairs_total"],
)

_Figures = Mapping[str, Mapping[str, float]]

ON_CHANGE_APPLIED: Final = ContextVar[Callable[[], object]]("on_change", default=lambda: None)
"""A callback that runs once a fault or repair is applied, before the nodes have noticed it."""


class FinishedCommand(NamedTuple):
    """An operation as a shell command, and its result line or error."""

    command: str
    message: str
    failed: bool = False


class ClusterControl:
    """A cluster of real nodes (n1, n2, ...). Start it with `async with`.

    The fault and repair methods take a group of nodes as one string, such as "n1,n2", and run one
    at a time. They raise `SettingError` or `ServerMissing` if they changed nothing, and
    `ClusterError` if the nodes have not noticed a change in time.

    Attributes:
        history: the latest operations.
        observer: queries the running nodes directly, bypassing the proxies.
        proxy_name: the server that carries the links, such as "Toxiproxy".
        proxy_url: the address of that server's HTTP API.
        last_rebalancing: the replicas that the latest `add` or `leave` moved.
    """

    def __init__(
        self,
        data_dir: Path,
        *,
        nodes: int | None = None,
        base_port: int | None = None,
        fresh: bool = False,
        settings_file: Path | None = None,
        for_tests: bool = False,
        say: LinePrinter = lambda line: None,
        say_progress: LinePrinter = lambda line: None,
    ) -> None:
        """Configure the cluster without starting it.

        Args:
            data_dir: holds the settings, logs and data; an existing cluster there is reused.
            nodes: the number of nodes. Defaults to the number in `data_dir`, or 5 for a new
                cluster.
            base_port: the HTTP port of n1; by default a free one.
            fresh: delete an earlier cluster in `data_dir`.
            settings_file: a TOML file with settings for all nodes.
            for_tests: also put proxies between clients and nodes, and allow `reset`.
            say: called with the result line of each operation.
            say_progress: called with each startup step, such as the choice of proxy server.
        """
        self.data_dir = data_dir
        self.base_port = base_port or free_base_port((nodes or NODES_DEFAULT) + ADDED_NODES_MAX)
        self.history: deque[FinishedCommand] = deque(maxlen=_HISTORY_MAX)
        self._cluster_context = start_proxied_cluster(
            data_dir,
            nodes=nodes,
            base_port=self.base_port,
            fresh=fresh,
            settings_file=settings_file,
            for_tests=for_tests,
            say=say_progress,
            adjust=self._without_disabled_repairs,
        )
        self._disabled_repairs: Collection[str] = ()
        self.last_rebalancing: Rebalancing | None = None
        self._for_tests = for_tests
        self._say = say
        self._stack = AsyncExitStack()
        self._lock = asyncio.Lock()
        self._repetitions = set[asyncio.Task[None]]()
        self._repetition_failure: ClusterError | None = None
        self._added = 0
        self._delivered_hints_by_node: dict[str, int] = {}

    async def __aenter__(self) -> Self:
        self._proxied = await self._stack.enter_async_context(self._cluster_context)
        self._local, self._mesh, self.observer, self.proxy_name, self.proxy_url = self._proxied
        self._cluster = self._proxied.make_cluster()
        watcher = asyncio.create_task(self._watch_late_starts())
        self._stack.push_async_callback(asyncio.wait, [watcher])
        self._stack.callback(watcher.cancel)
        self._stack.push_async_callback(self._cancel_repetitions)
        return self

    async def __aexit__(self, *raised: Any) -> None:  # noqa: ANN401  passed on as it is
        await self._stack.__aexit__(*raised)

    @property
    def nodes(self) -> Mapping[str, NodeProcess]:
        """The node processes by name, excluding nodes that have left the cluster."""
        return {node.name: node for node in self._local.nodes.values()}

    def url(self, node: str) -> str:
        """Return a node's HTTP URL."""
        return f"http://{self._address('http', node)}"

    def redis_url(self, node: str) -> str:
        """Return a node's Redis URL."""
        return f"redis://{self._address('redis', node)}"

    def link_name(self, source: str, target: str) -> str:
        """Return the name of the proxy that carries one node's requests to another node."""
        names = [node.name for group in (source, target) for node in self._named(group)]
        if len(names) != 2 or names[0] == names[1]:
            raise SettingError(f"a link connects two different nodes, got {source} and {target}")
        return self._mesh.proxy_name_of(Link(*names))

    def link_url(self, source: str, target: str) -> str:
        """Return the URL at which the proxy server describes a link and its toxics."""
        return f"{self.proxy_url}/proxies/{self._mesh.proxy_name_of(Link(source, target))}"

    def urls(self, *nodes: str) -> list[str]:
        """Return the HTTP URLs of the given nodes (default: all)."""
        return [self.url(node.name) for node in self._named(*nodes or self.nodes)]

    def client(self, *nodes: str, retry_writes: bool = False) -> Client:
        """Create a client that connects only to the given nodes (default: all)."""
        return Client(self.urls(*nodes), retry_writes=retry_writes, **NO_LOGIN)

    def _address(self, client: str, name: str) -> str:
        node, *more = self._named(name)
        if more:
            raise SettingError(f"expected a single node, got {name}")
        if self._for_tests:
            return str(self._mesh.address_of(Link(client, node.name)))
        return f"{HOST}:{node.config.http_port if client == 'http' else node.config.redis_port}"

    def current_state(self) -> ClusterState:
        """The state of each node, and all faults, including those that `check_proxies` found."""
        return self._cluster.state()

    @property
    def faults(self) -> ActiveFaults:
        """The injected faults. Change them only through the fault and repair methods."""
        return self._cluster.faults

    @property
    def repairs(self) -> Switches:
        """Whether each repair mechanism is enabled."""
        return self._cluster.repairs

    @property
    def switches(self) -> Switches:
        """The state of each switch, which includes `repairs`."""
        return self._cluster.switches

    def describe_disabled_repairs(self) -> list[str]:
        """A sentence that names the disabled repair mechanisms, if there are any."""
        names = [name for name, is_enabled in self.switches.items() if not is_enabled]
        return [f"{describe_mechanisms(names, is_enabled=False).capitalize()}."] if names else []

    async def describe(self) -> str:
        """Describe in one line the active faults, and where quorums can still be reached."""
        await self.check_proxies()
        peers_up = await self._read_peers_up()
        state = self.current_state().with_peer_reports(peers_up)
        silent = [node for node in state.serving_nodes if node not in peers_up]
        rebuilding = await self.observer.find_rebuilding_nodes(state.serving_nodes)
        state = structs.replace(
            state,
            others=[
                *state.others,
                *(f"{node} did not respond" for node in silent),
                *(f"{node} is being rebuilt" for node in rebuilding),
            ],
            bad_disks=[*state.bad_disks, *rebuilding],
        )
        faults = "; ".join(state.describe_faults()) or "All nodes can reach each other"
        if not state.serving_nodes:
            return f"{faults}. No node is serving requests."
        if not peers_up:
            return f"{faults}. The available quorums are not known."
        primaries = await self.observer.read_partition_primaries(min(peers_up))
        properties = await self.observer.read_default_properties(min(peers_up))
        quorums = state.describe_reachable_quorums(primaries, properties)
        removal = self._cluster.outside_changes.describe_removal(self.proxy_url)
        return " ".join([f"{faults}.", quorums, *removal])

    async def _read_peers_up(self) -> dict[str, Collection[str]]:
        """For each serving node that responds, the members that it considers up."""
        peers_up: dict[str, Collection[str]] = {}
        for node in self.current_state().serving_nodes:
            with suppress(DynamoError):
                peers_up[node] = await self.observer.read_members_up(node)
        return peers_up

    async def check_proxies(self) -> None:
        """Look for faults that were added or removed through the proxy's API.

        Raises:
            ServerMissing: the proxy server does not respond, or a link's proxy is gone.
        """
        try:
            await self._cluster.read_outside_changes()
        except MeshError as error:
            raise ServerMissing(
                f"the network between the nodes has failed ({error}); stop the cluster and start it"
                " again, which keeps its data"
            ) from error

    # -- faults ----------------------------------------------------------------------------------

    async def inject(self, fault: Fault, key: object = None) -> str:
        """Inject a fault, which `undo(key)` ends. Without a key, it replaces faults of its kind."""
        async with self._one_at_a_time():
            down = [
                node
                for node in fault.resolve_nodes(self.nodes).nodes
                if self.nodes[node].pid is None
            ]
            if fault.kind == "pause" and down:
                raise SettingError(
                    f"cannot pause {down[0]} because it is not running; start it first"
                )
            await self._poll_delivered_hints()  # the fault may stop a node
            key = self._cluster.add_fault(fault, key)
            await self._cluster.apply_faults()
            if fault.every_s:
                self._repetitions.add(task := asyncio.create_task(self._repeat(fault, key)))
                task.add_done_callback(self._repetitions.discard)
            ON_CHANGE_APPLIED.get()()
            await self._cluster.wait_until_faults_noticed()
            return self._record(str(fault), await self.describe())

    async def _repeat(self, fault: Fault, key: object) -> None:
        """Repeat a fault between commands, so that no node disappears while one queries it."""
        try:
            async for _ in self._cluster.repeat_fault(fault, key, self._lock):
                pass
        except (LabError, DynamoError) as error:
            self._cluster.faults.end_by_key(key)
            failure = ClusterError(f"`{fault}` has stopped repeating: {error}")
            self.record_failure(str(fault), failure)
            self._say(str(failure))
            if self._for_tests:  # a test has no terminal, so its next command fails instead
                self._repetition_failure = failure

    async def _cancel_repetitions(self) -> None:
        cancelled = [task for task in self._repetitions if task.cancel()]
        await asyncio.gather(*cancelled, return_exceptions=True)

    async def undo(self, key: object) -> str:
        """End the fault that was injected with `key`, and wait for hinted handoff."""
        async with self._one_at_a_time():
            self._cluster.faults.end_by_key(key)
            return await self._repair()

    async def heal(self, source: str = "", target: str = "") -> str:
        """End the faults between `source` and `target`, all faults of `source`, or by default all.

        If `source` is a fault, such as "throttle n1", only that fault ends. Waits for hinted
        handoff. Killed and paused nodes are not affected; use `start` to bring them back.
        """
        async with self._one_at_a_time():
            self._cluster.faults.end_between(source, target, self.nodes, self._cluster.clients)
            description = await self._repair(heals_links=True)
            absent = [
                node.name
                for node in self.nodes.values()
                if node.state not in (ProcessState.SERVING, ProcessState.STARTING)
            ]
            if absent:
                description += (
                    f" To bring back {list_nodes(absent)}, click start in the dashboard's table, or"
                    " run `dynamo demo start`."
                )
            return self._record(f"heal {source} {target}", description)

    async def start(self, nodes: str = "") -> str:
        """Restart or resume these nodes (by default all), and wait for hinted handoff."""
        async with self._one_at_a_time():
            names = [node.name for node in self._named(nodes or ",".join(self.nodes))]
            self._cluster.faults.end_kinds(kinds_in(FaultScope.PROCESS), names)
            return self._record(f"start {nodes}", await self._repair(names))

    async def recover(self) -> str:
        """End all faults, start all nodes, and wait until the replicas have converged."""
        async with self._one_at_a_time():
            faults = self._cluster.faults
            state = self.current_state()
            before = await self.observer.read_stats(state.serving_nodes)
            # Some nodes are left out of the count of repairs: rebuilding a wiped disk also raises
            # the anti-entropy counters, and a paused node cannot report its counters.
            uncounted = {
                node for node, metrics in before.items() if metrics["refill_nodes_left"]
            } | {
                node for node in self.nodes if faults.faults_of_node(node).keys() & _UNCOUNTED_KINDS
            }
            faults.end_kinds()
            description = await self._repair(self.nodes, heals_links=True, reports_conflicts=False)
            if not self.repairs["anti_entropy"]:
                await self._require_equal_replicas(description)
            await self._cluster.wait_until_replicas_equal()
            after = await self.observer.read_stats(self.nodes.keys() - uncounted)
            by_trees, by_reads = (
                _count_increase(before, after, names) for names in _REPAIR_FIGURES
            )
            counts = (
                f"{pluralize(by_trees, 'repair')} by anti-entropy and {by_reads} by read repair"
            )
            if len(after) < len(self.nodes):
                counts = f"at least {counts}"
            if not self.repairs["hinted_handoff"] and await self._count_pending_hints():
                description += (
                    f" The primaries are equal after {counts}, but the hints may hold other writes"
                    " and conflicts; enable hinted handoff to deliver them."
                )
                if self._for_tests:  # a test takes a normal return as proof of convergence
                    raise ClusterError(description)
                return self._record("recover", description)
            conflicts = await describe_conflicts(self.observer.client(next(iter(self.nodes))))
            return self._record(
                "recover", f"{description} All replicas have converged after {counts}. {conflicts}"
            )

    async def _require_equal_replicas(self, description: str) -> None:
        """Raise `ClusterError` promptly if replicas differ and no background job will fix that."""
        nodes = list(self.nodes)

        async def are_rebuilt() -> bool:
            return not await self.observer.find_rebuilding_nodes(nodes)

        async def are_equal() -> bool:
            return await self.observer.has_equal_trees(nodes[0])

        is_rebuilt = await wait_until(are_rebuilt, within_s=self._cluster.wait_s_max)
        if not is_rebuilt or await wait_until(are_equal, within_s=_IN_FLIGHT_S_MAX):
            return
        if not await self.observer.compare_trees(nodes[0]):  # raises if that is not known
            raise ClusterError(
                f"{description} Some replicas still differ; enable anti-entropy to repair them."
            )

    async def switch_repairs(self, mechanisms: Collection[str], *, is_enabled: bool) -> str:
        """Enable or disable repair mechanisms. Enabling hinted handoff waits for the hints."""
        async with self._one_at_a_time():
            await self._poll_delivered_hints()
            self._cluster.switch_repairs(dict.fromkeys(mechanisms, is_enabled))
            shown = {
                name: state
                for name, state in self.switches.items()
                if name in self.repairs or name in mechanisms or not state
            }
            lines = [f"{describe_switches(shown).capitalize()}."]
            if is_enabled and "hinted_handoff" in mechanisms:
                lines += await self._wait_for_hints()
            words = ["enable" if is_enabled else "disable", *map(command_word, mechanisms)]
            return self._record(" ".join(words), " ".join(lines))

    async def reset(self, disabled_repairs: Collection[str] = ()) -> str:
        """Reset a test cluster to its initial state: no faults, no data, the original members.

        `disabled_repairs` names the settings to turn off until the next reset, such as
        "read_repair".
        """
        assert self._for_tests
        async with self._one_at_a_time(asks_nodes=False):
            await self._cancel_repetitions()
            self._cluster = self._proxied.make_cluster()
            self._added = 0
            self._cluster.switch_repairs({})  # clears the switches of the previous test
            self._disabled_repairs = disabled_repairs
            await self._mesh.reset()
            await reset_cluster(self._local)
            await self._cluster.wait_until_faults_noticed()
            return "The cluster is healed and empty."

    def _without_disabled_repairs(self, config: NodeConfig) -> NodeConfig:
        # Unlike its switch, the setting `anti_entropy` also disables the rebuild of a wiped node.
        settings: dict[str, Any] = dict.fromkeys(self._disabled_repairs, False)
        return replace(config, **settings)

    # -- members ---------------------------------------------------------------------------------

    async def add(self) -> str:
        """Start a new node, and wait until it has received its ring partitions."""
        async with self._one_at_a_time():
            self._require_no_faults()
            if self._added == ADDED_NODES_MAX:
                raise SettingError(
                    f"at most {ADDED_NODES_MAX} nodes can be added in one run; restart to add more"
                )
            before = len(self.nodes)
            old_primaries = await self._read_primaries()
            try:
                [node] = await self._local.add_nodes()
            finally:
                self._added += len(self.nodes) - before
            moved = await self._wait_for_move(old_primaries)
            primaries = await self.observer.read_partition_primaries(node.name)
            share = f"{sum(node.name in replicas for replicas in primaries)} of {len(primaries)}"
            url = self.url(node.name)
            description = (
                f"{node.name} has joined at {url} and is a primary for {share} partitions."
            )
            return self._record("add", f"{description} {moved}")

    async def leave(self, nodes: str) -> str:
        """Decommission nodes: they hand over their ring partitions and then exit."""
        async with self._one_at_a_time():
            names = [node.name for node in self._named(nodes)]
            self._require_no_faults()
            old_primaries = await self._read_primaries()
            async with self._serving[0].client(self._cluster.wait_s_max) as client:
                try:
                    plan = await client.plan_changes({"leave": names})
                except DynamoError as error:
                    raise SettingError(f"{nodes} cannot leave: {error}") from error
                await client.commit_plan(str(plan["plan"]))
            moved = await self._wait_for_move(old_primaries)
            description = (
                f"{','.join(names)} left, and {','.join(self.nodes)} now hold all partitions."
            )
            return self._record(f"leave {nodes}", f"{description} {moved}")

    def _require_no_faults(self) -> None:
        if faults := self._cluster.injected_state().describe_faults():
            raise SettingError(
                f"cannot rebalance while faults are active ({'; '.join(faults)}): run heal and"
                " start first"
            )
        self._require_no_outside_cuts()

    async def _read_primaries(self) -> Primaries:
        return await self.observer.read_partition_primaries(self._serving[0].name)

    async def _wait_for_move(self, old_primaries: Primaries) -> str:
        """Wait for rebalancing to finish, and describe how much data it moved."""
        self.last_rebalancing = None
        ON_CHANGE_APPLIED.get()()
        try:
            await self._local.wait_until_settled()
        except StartupError as error:
            raise ClusterError(f"the membership change is still in progress: {error}") from error
        await self._cluster.wait_until_faults_noticed()
        self.last_rebalancing = Rebalancing.between(old_primaries, await self._read_primaries())
        return self.last_rebalancing.summary

    # -- helpers for all fault and repair methods ------------------------------------------------

    @property
    def _serving(self) -> list[NodeProcess]:
        return [node for node in self.nodes.values() if node.state is ProcessState.SERVING]

    def _named(self, *groups: str) -> list[NodeProcess]:
        return [self.nodes[name] for group in parse_groups(groups, self.nodes) for name in group]

    @asynccontextmanager
    async def _one_at_a_time(self, *, asks_nodes: bool = True) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(_LOCK_WAIT_S_MAX):
                await self._lock.acquire()
        except TimeoutError:
            raise SettingError(
                "an earlier command is still running; try again when it has finished"
            ) from None
        try:
            failure = self._repetition_failure
            self._repetition_failure = None
            if failure and asks_nodes:
                raise failure
            await self.check_proxies()
            if asks_nodes:  # `dynamo remove` may have changed the members meanwhile
                await self._local.stop_removed_nodes(await ask_for_removed_nodes(self._serving))
            yield
        except ClusterError as error:
            with suppress(MeshError):
                await self._cluster.read_outside_changes()
            if changes := self._cluster.outside_changes:
                sentences = [
                    f"{str(error).removesuffix('.')}.",
                    f"Changed through the proxy's API: {changes.describe()}.",
                    *changes.describe_removal(self.proxy_url),
                ]
                raise type(error)(" ".join(sentences)) from error
            raise
        finally:
            self._lock.release()

    def _require_no_outside_cuts(self) -> None:
        """Fail at once instead of waiting for the nodes. `_one_at_a_time` names the changes."""
        if self._cluster.outside_changes.blocks_traffic:
            raise ClusterError("the cluster cannot settle, because some links are blocked")

    async def _watch_late_starts(self) -> None:
        """Notice the nodes that begin to serve after their command has stopped waiting for them."""
        while True:
            await asyncio.sleep(_LATE_START_POLL_S)
            for name, node in self.nodes.items():
                if node.state is ProcessState.STARTING and not self._lock.locked():
                    with suppress(DynamoError, LabError):  # the next pass tries again
                        await self.observer.client(name).ping()
                        await self._finish_start(node)

    async def _finish_start(self, node: NodeProcess) -> None:
        async with self._lock:
            if node.state is ProcessState.STARTING:
                await self._cluster.apply_faults([node.name])
                if node in self._serving:
                    self._record(f"start {node.name}", f"{node.name} has now started.")

    def record_failure(self, words: str, error: Exception) -> None:
        """Add a failed command to `history`, since it may have changed the cluster."""
        self.history.append(FinishedCommand(f"dynamo demo {words}", str(error), failed=True))

    def _record(self, words: str, description: str) -> str:
        self.history.append(FinishedCommand(f"dynamo demo {words}".rstrip(), description))
        self._say(f"{words.split()[0]}: {description}")
        return description

    async def _repair(
        self,
        also: Collection[str] = (),
        *,
        heals_links: bool = False,
        reports_conflicts: bool = True,
    ) -> str:
        """Apply the remaining faults, and wait until all deliverable hints are delivered.

        Returns one line that describes the faults, the hints and, if no network partition remains,
        the keys with siblings. The search for those keys triggers read repair, so it is skipped if
        a repair mechanism has been disabled to observe stale replicas. The nodes in `also` are
        restarted even if they exited unexpectedly. With `heals_links`, a cut that was made through
        the proxy's API raises `ClusterError`.
        """
        try:
            await self._poll_delivered_hints()
        finally:
            await self._cluster.apply_faults(also)
        ON_CHANGE_APPLIED.get()()
        if heals_links:
            self._require_no_outside_cuts()
        hints = await self._wait_for_hints()
        state = self.current_state()
        disabled = self.describe_disabled_repairs()
        links = (
            await self.describe() if state.describe_faults() else "All nodes can reach each other."
        )
        lines = [links, *hints, *disabled]
        if reports_conflicts and not all(self.repairs.values()):
            lines.append("Replicas may be stale, and were not checked for conflicts.")
        elif reports_conflicts and len(state.split_sides) == 1:
            client = self.observer.client(state.serving_nodes[0])
            lines.append(await describe_conflicts(client, state.describe_absent_nodes()))
        return " ".join(lines)

    async def _wait_for_hints(self) -> list[str]:
        """Wait for hinted handoff if it is enabled, and report the delivered and pending hints."""
        await self._cluster.wait_for_handoff()
        delivered = await self._poll_delivered_hints()
        lines = [f"{pluralize(sum(delivered.values()), 'hint was', 'hints were')} delivered."]
        if waiting := await self._count_pending_hints():
            lines.append(f"{pluralize(waiting, 'hint is', 'hints are')} still pending.")
        if unknown := self.nodes.keys() - delivered.keys():
            lines.append(f"Hints held by {list_nodes(unknown)} could not be counted.")
        return lines

    async def _count_pending_hints(self) -> int:
        held = [await self.observer.count_hints(node.name) for node in self._serving]
        return sum(sum(counts.values()) for counts in held)

    async def _poll_delivered_hints(self) -> dict[str, int]:
        """Return how many hints each responding node has delivered since it was last polled.

        The counter is stored on disk, so it survives a restart and decreases after a wipe.
        """
        delivered = {}
        stats_by_node = await self.observer.read_stats(self.current_state().serving_nodes)
        for node, stats in stats_by_node.items():
            total = int(stats["hints_delivered_total"])
            delivered[node] = max(total - self._delivered_hints_by_node.get(node, total), 0)
            self._delivered_hints_by_node[node] = total
        return delivered


def _count_increase(before: _Figures, after: _Figures, names: Sequence[str]) -> int:
    """How much these counters have grown on the nodes in `after`. A new process starts at 0."""
    by_pid = {metrics["os_pid"]: metrics for metrics in before.values()}
    pairs = [(by_pid.get(metrics["os_pid"], {}), metrics) for metrics in after.values()]
    return int(sum(new[name] - old.get(name, 0) for old, new in pairs for name in names))
