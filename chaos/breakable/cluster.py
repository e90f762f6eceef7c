"""Real nodes behind Toxiproxy, with the verbs that break and repair them.

    async with BreakableCluster(Path("data")) as cluster:
        print(await cluster.split("n1,n2", "n3,n4,n5"))
        ...
        print(await cluster.heal())

A verb states how things should be, so it can be repeated. It returns once every node's failure
detector agrees, with a line that says what that means. Clients reach all nodes directly: a client
is on the side of the node that it asks.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, Final, Self

from chaos.breakable import observations
from chaos.breakable.situation import ShownNode, Situation
from chaos.breakable.wiring import ADDED_MAX, wired
from chaos.errors import ClusterError, MeshError, ServerMissing, SettingError
from chaos.host.ports import free_base_port
from chaos.host.waiting import until
from chaos.model import links
from chaos.model.links import CutKind, Link, Toxic, Way
from chaos.model.verbs import DELAY_MS_MAX, parse_groups
from chaos.toxiproxy.getting import Say
from dynamo.client.client import Client
from dynamo.core.reports.wording import pluralize
from dynamo.credentials import NO_LOGIN
from dynamo.errors import DynamoError, StartupError
from dynamo.local.cluster_directory import NODES_DEFAULT
from dynamo.local.node_process import NodeProcess, ProcessState
from dynamo.local.settling import ask_removed

_NOTICED_S_MAX: Final = 30.0  # two seconds are usual
_TURN_S_MAX: Final = 60.0
_HISTORY_MAX: Final = 50


class BreakableCluster:
    """The nodes n1, n2, ..., which run inside `async with`.

    Verbs take a group of nodes as one text, such as "n1,n2", and run one at a time. They raise
    `SettingError` or `ServerMissing` if they changed nothing, and `ClusterError` if the nodes have
    not followed a change in time.

    Attributes:
        history: the last verbs, each as a command of the shell and its line.
    """

    def __init__(
        self,
        data_dir: Path,
        *,
        nodes: int | None = None,
        base_port: int | None = None,
        fresh: bool = False,
        say: Say = lambda line: None,
    ) -> None:
        """Describe the cluster. Starts nothing yet.

        Args:
            data_dir: holds the settings, logs and data; an earlier cluster in it continues.
            nodes: by default as many as `data_dir` has, 5 if it is new.
            base_port: the HTTP port of n1; by default a free one.
            fresh: delete an earlier cluster in `data_dir`.
            say: takes the progress of the start, and the line of each verb.
        """
        self.data_dir = data_dir
        self.base_port = base_port or free_base_port((nodes or NODES_DEFAULT) + ADDED_MAX)
        self.history: deque[tuple[str, str]] = deque(maxlen=_HISTORY_MAX)
        self._wired = wired(data_dir, nodes=nodes, base_port=self.base_port, fresh=fresh, say=say)
        self._say = say
        self._stack = AsyncExitStack()
        self._lock = asyncio.Lock()
        self._cuts = frozenset[Way]()
        self._delays_ms: Mapping[Way, int] = {}
        self._added = 0

    async def __aenter__(self) -> Self:
        running = await self._stack.enter_async_context(self._wired)
        self._local, self._mesh, self._no_toxiproxy = running
        return self

    async def __aexit__(self, *raised: Any) -> None:  # noqa: ANN401  passed on as it is
        await self._stack.__aexit__(*raised)

    @property
    def nodes(self) -> Mapping[str, NodeProcess]:
        """The processes by name, without those that have left."""
        return {node.name: node for node in self._local.nodes.values()}

    def url(self, node: str) -> str:
        """The HTTP address of a node."""
        return self._named(node)[0].url

    def client(self, *nodes: str) -> Client:
        """A client that knows only these nodes; by default all."""
        return Client([node.url for node in self._named(*nodes or self.nodes)], **NO_LOGIN)

    def show(self) -> Situation:
        """What is broken now."""
        return Situation(
            nodes={name: ShownNode(node.url, node.state) for name, node in self.nodes.items()},
            cuts=[(way.source, way.target) for way in sorted(self._cuts)],
            delays=[(way.source, way.target, ms) for way, ms in sorted(self._delays_ms.items())],
            no_toxiproxy=self._no_toxiproxy,
        )

    async def describe(self) -> str:
        """What is broken now and what that means, in a line."""
        await self._require_proxies()
        situation = self.show()
        faults = "; ".join(situation.faults()) or "All nodes reach each other"
        if not self._serving:
            return f"{faults}. No node serves."
        return f"{faults}. {situation.meaning(await observations.primaries(self._serving[0]))}"

    # -- the network -----------------------------------------------------------------------------

    async def split(self, *sides: str) -> str:
        """Cut exactly the links between these sides. Nodes that are not named are another side."""
        async with self._turn():
            groups = parse_groups(sides, self.nodes)
            if rest := [name for name in self.nodes if not any(name in side for side in groups)]:
                groups.append(rest)
            if len(groups) < 2:
                raise SettingError("a split needs two sides, such as: n1,n2 n3,n4,n5")
            await self._set_links(links.split(groups), self._delays_ms)
            return self._record(["split", *sides], await self._noticed())

    async def cut(self, source: str, target: str, *, one_way: bool = False) -> str:
        """Drop all bytes between two groups; with `one_way`, only those that `source` sends."""
        async with self._turn():
            groups = parse_groups([source, target], self.nodes)
            ways = links.one_way(*groups) if one_way else links.split(groups)
            await self._set_links(self._cuts | ways, self._delays_ms)
            words = ["cut", source, target, "--one-way" * one_way]
            return self._record(words, await self._noticed())

    async def delay(self, source: str, target: str = "", *, delay_ms: int) -> str:
        """Delay the bytes in both directions between `source` and `target`, or all other nodes."""
        if not 0 <= delay_ms <= DELAY_MS_MAX:
            raise SettingError(f"a delay is from 0 to {DELAY_MS_MAX} ms; for more, cut the link")
        async with self._turn():
            delays_ms = dict.fromkeys(self._ways_between(source, target), delay_ms)
            await self._set_links(self._cuts, {**self._delays_ms, **delays_ms})
            return self._record(
                ["delay", source, target, f"--ms {delay_ms}"], await self._noticed()
            )

    async def heal(self, source: str = "", target: str = "") -> str:
        """End the cuts and delays between two groups, of one, or all, and wait for the hints."""
        async with self._turn():
            ways = self._cuts.union(self._delays_ms)
            if source or target:
                ways = self._ways_between(source, target)
            delivered = await observations.hints_delivered(self._serving)
            await self._set_links(self._cuts - ways, {**self._delays_ms, **dict.fromkeys(ways, 0)})
            return self._record(["heal", source, target], await self._repaired(delivered))

    def _ways_between(self, source: str, target: str) -> frozenset[Way]:
        groups = parse_groups([source, target] if target else [source], self.nodes)
        if ways := links.split(groups if target else [*groups, self.nodes]):
            return ways
        raise SettingError(f"{source} has no link to another node; add one first")

    async def _set_links(self, cuts: frozenset[Way], delays_ms: Mapping[Way, int]) -> None:
        delays_ms = {way: delay_ms for way, delay_ms in delays_ms.items() if delay_ms}
        if self._mesh is None:
            if cuts or delays_ms:
                raise ServerMissing(f"split, cut and delay are missing. {self._no_toxiproxy}")
            return
        toxics: dict[Link, list[Toxic]] = {}
        for way, delay_ms in delays_ms.items():
            for link, stream in way.streams:
                toxics.setdefault(link, []).append(links.latency(stream, delay_ms))
        self._cuts, self._delays_ms = cuts, delays_ms
        await self._mesh.apply("delays", links.disturb_each("delay", toxics))
        await self._mesh.cut("cuts", cuts, CutKind.DROP)

    # -- processes -------------------------------------------------------------------------------

    async def kill(self, nodes: str) -> str:
        """End processes with SIGKILL. Their data stays."""
        async with self._turn():
            for node in self._named(nodes):
                await node.kill()
            return self._record(["kill", nodes], await self._noticed())

    async def pause(self, nodes: str) -> str:
        """Freeze processes with SIGSTOP. Their connections stay open."""
        async with self._turn():
            named = self._named(nodes)
            if down := [node.name for node in named if node.pid is None]:
                raise SettingError(f"{down[0]} does not run, so it cannot pause; start it first")
            for node in named:
                node.pause()
            return self._record(["pause", nodes], await self._noticed())

    async def start(self, nodes: str = "") -> str:
        """Restart or resume these nodes, or all, and wait for the hints."""
        async with self._turn():
            named = self._named(nodes or ",".join(self.nodes))
            for node in named:
                node.resume()
            delivered = await observations.hints_delivered(self._serving)
            for node in named:
                if node.pid is None:
                    await node.start()
            ready = (node.ready() for node in named)
            for failure in await asyncio.gather(*ready, return_exceptions=True):
                if failure is not None:
                    raise failure
            return self._record(["start", nodes], await self._repaired(delivered))

    # -- members ---------------------------------------------------------------------------------

    async def add(self) -> str:
        """Start a new node, and wait until it has its partitions."""
        async with self._turn():
            self._require_whole()
            if self._added == ADDED_MAX:
                raise SettingError(f"{ADDED_MAX} nodes can join in one run; restart to add more")
            before = len(self.nodes)
            try:
                [node] = await self._local.add()
            finally:
                self._added += len(self.nodes) - before
            await self._moved()
            primaries = await observations.primaries(node)
            share = f"{sum(node.name in replicas for replicas in primaries)} of {len(primaries)}"
            said = f"{node.name} has joined at {node.url}, and is a primary of {share} partitions."
            return self._record(["add"], said)

    async def leave(self, nodes: str) -> str:
        """Let nodes hand over their partitions and exit."""
        async with self._turn():
            names = [node.name for node in self._named(nodes)]
            self._require_whole()
            async with self._serving[0].client(_NOTICED_S_MAX) as client:
                try:
                    plan = await client.plan_changes({"leave": names})
                except DynamoError as error:
                    raise SettingError(f"{nodes} cannot leave: {error}") from error
                await client.commit_plan(str(plan["plan"]))
            await self._moved()
            said = f"{','.join(names)} left, and {','.join(self.nodes)} now hold all partitions."
            return self._record(["leave", nodes], said)

    def _require_whole(self) -> None:
        if faults := self.show().faults():
            raise SettingError(
                f"moving partitions needs all nodes and links ({'; '.join(faults)}):"
                " run heal and start first"
            )

    async def _moved(self) -> None:
        try:
            await self._local.settled()
        except StartupError as error:
            raise ClusterError(f"the change has begun and goes on, but {error}") from error
        await self._noticed()

    # -- what all verbs share --------------------------------------------------------------------

    @property
    def _serving(self) -> list[NodeProcess]:
        return [node for node in self.nodes.values() if node.state is ProcessState.SERVING]

    def _named(self, *groups: str) -> list[NodeProcess]:
        return [self.nodes[name] for group in parse_groups(groups, self.nodes) for name in group]

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(_TURN_S_MAX):
                await self._lock.acquire()
        except TimeoutError:
            raise SettingError("earlier verbs are still under way; try again after them") from None
        try:
            await self._require_proxies()
            # Commands such as `dynamo remove` change the members too.
            await self._local.drop(await ask_removed(self._serving))
            yield
        finally:
            self._lock.release()

    async def _require_proxies(self) -> None:
        try:
            if self._mesh is not None:
                await self._mesh.states()
        except MeshError as error:
            raise ServerMissing(
                f"the network between the nodes has failed ({error}); stop the cluster and start it"
                " again, which keeps its data"
            ) from error

    def _record(self, words: Sequence[str], said: str) -> str:
        self.history.append((" ".join(["dynamo demo", *filter(None, words)]), said))
        self._say(f"{words[0]}: {said}")
        return said

    async def _noticed(self) -> str:
        await _until_none(lambda: observations.why_unnoticed(self._serving, self.show()))
        return await self.describe()

    async def _repaired(self, delivered_before: int) -> str:
        """Wait for the hints that can travel. Says how many did, and which keys are in conflict."""

        async def why_undelivered() -> str:
            for holder, target in await observations.hints_held(self._serving):
                if self.show().expects_up(holder, target):
                    return f"{holder} still holds hints for {target}"
            return ""

        described = await self._noticed()
        await _until_none(why_undelivered)
        delivered = await observations.hints_delivered(self._serving) - delivered_before
        said = [described if self.show().faults() else "All nodes reach each other."]
        said.append(f"{pluralize(delivered, 'hint was', 'hints were')} delivered.")
        if waiting := (await observations.hints_held(self._serving)).total():
            said.append(f"{pluralize(waiting, 'hint still waits', 'hints still wait')}.")
        if len(self.show().sides) == 1:
            said.append(await observations.conflicts(self._serving[0]))
        return " ".join(said)


async def _until_none(obstacle: Callable[[], Awaitable[str]]) -> None:
    why = "the nodes do not answer"

    async def is_gone() -> bool:
        nonlocal why
        try:
            why = await obstacle()
        except DynamoError as error:
            why = str(error)
        return not why

    if not await until(is_gone, within_s=_NOTICED_S_MAX):
        raise ClusterError(f"the change is made, but after {_NOTICED_S_MAX:g} s {why}")
