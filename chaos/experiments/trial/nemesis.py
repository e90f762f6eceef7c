"""Injects a trial's faults, changes its cluster's membership, and records both."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from typing import Final, NamedTuple

from chaos.checkers.recordings.recording import (
    RecordedFault,
    RecoveryOutcome,
    TimeBounds,
    TrialEvent,
)
from chaos.errors import ClusterError, NodeLost
from chaos.experiments.trial.deployments.deployment import Deployment
from chaos.experiments.trial.fault_log import FaultLog
from chaos.experiments.trial.plan import MembershipChange
from chaos.experiments.trial.recovery import RecoveryObserver
from chaos.experiments.trial.sampling import Sampler
from chaos.faults.fault import Fault
from chaos.faults.kinds import KINDS, FaultScope
from chaos.faults.schedule import KillTrigger
from chaos.workloads.clients.lab_client import TrialRequests
from dynamo.client.client import Client
from dynamo.errors import DynamoError

_TRIGGER_S_MAX: Final = 3.0
"""How long a kill waits for its trigger (an ack or a checkpoint) before it happens anyway."""

_CHECKPOINT_DELAYS_S: Final = (0.01, 0.02, 0.005, 0.04, 0.08)
"""Delays from the first write of a checkpoint to the kill; successive kills cycle through them."""

_ALLOW_REPAIR: Final = frozenset(
    {"delay", "lose-packets", "throttle", "slice", "lose-replies", "slow-disk", "old-disk", "clock"}
)
"""The kinds of fault under which every replica can still be repaired, although perhaps slowly."""

_LIST_REFUSED: Final = "some keys may have been lost with the disk"
_EXPECTED_ERRORS: Final = {
    "wipe": (_LIST_REFUSED,),
    "old-disk": (_LIST_REFUSED, "data here is older"),
    "fill-disk": ("no room on the disk",),
}


class _Injection(NamedTuple):
    """Faults that are recorded as one; `number` is the index in the `FaultLog`, once recorded."""

    faults: Sequence[Fault]
    keys: Sequence[object]
    number: int | None


class Nemesis:
    """Injects faults into the cluster of a running trial.

    Attributes:
        figures: further measured numbers, by name. Their last values become
            `TrialMetadata.figures`.
        members: the dynamo nodes that have not been removed.
        history: the log of the clients' requests.
        pauses: the number of active `pause_load` blocks. No load is sent while it is above 0.
        expected_errors: substrings of the errors that nodes are expected to log under these faults.
        recovery: observes the replicas whenever a fault ends and no other fault prevents repair.
    """

    def __init__(
        self,
        deployment: Deployment,
        sampler: Sampler,
        clock_s: Callable[[], float],
        history: TrialRequests,
    ) -> None:
        self.deployment = deployment
        self.cluster = deployment.cluster
        self.observer = deployment.observer
        self.members = tuple(deployment.nodes)
        self.figures: dict[str, float] = {}
        self.clock_s = clock_s
        self.history = history
        self.pauses = 0
        self.expected_errors: set[str] = set()
        self.recovery = RecoveryObserver(deployment, history, clock_s, lambda: self.serving_nodes)
        self._preventing_repair: list[Fault] = []
        self._delays_s = itertools.cycle(_CHECKPOINT_DELAYS_S)
        self._sampler = sampler
        self._log = FaultLog()
        self._lost: dict[str, _Injection] = {}

    @property
    def faults(self) -> Sequence[RecordedFault]:
        """The faults injected so far, with their times."""
        return self._log.faults

    @property
    def events(self) -> Sequence[TrialEvent]:
        """The named events so far, such as `broken` and `healed`."""
        return self._log.marks

    def record_event(self, name: str) -> None:
        """Record a named event at the current time."""
        self._log.record_event(name, self.clock_s())

    def add_to_measurement(self, figure: str, more: float) -> None:
        """Add `more` to one of the trial's measured numbers."""
        self.figures[figure] = self.figures.get(figure, 0) + more

    @property
    def serving_nodes(self) -> tuple[str, ...]:
        """The members that serve now."""
        return tuple(name for name in self.members if self.cluster.state_of(name) == "serving")

    @contextmanager
    def pause_load(self) -> Iterator[None]:
        """No request is sent during the block. That is recorded as the event `idle`."""
        self.record_event("idle")
        self.pauses += 1
        try:
            yield
        finally:
            self.pauses -= 1

    # ---- faults

    @asynccontextmanager
    async def inject(
        self, *faults: Fault, trigger: KillTrigger = KillTrigger.ANY
    ) -> AsyncIterator[str]:
        """Keep faults active until the block exits, even on an error. Yields their description.

        The faults begin together and end together. With a `trigger`, the kill of each node waits
        separately for that event, such as the node's checkpoint.

        Raises:
            NodeLost: a node had exited unexpectedly, or failed to restart.
        """
        with self.pause_load() if trigger is KillTrigger.CHECKPOINT else nullcontext():
            injections = await self._begin(faults, trigger)
            try:
                yield _describe(faults)
            finally:
                ends = map(self._end, injections)
                for failure in filter(None, await asyncio.gather(*ends, return_exceptions=True)):
                    raise failure
                self._observe_recovery_from(injections)

    async def inject_permanently(self, *faults: Fault) -> None:
        """Stop nodes permanently. Such a fault is recorded as ended when its node is removed."""
        for injection in await self._begin(faults, KillTrigger.ANY):
            self._lost[injection.faults[0].nodes[0]] = injection

    async def _begin(self, faults: Sequence[Fault], trigger: KillTrigger) -> list[_Injection]:
        """Inject faults. Link faults are recorded once for each kind, others once for each node."""
        of_links: dict[str, list[Fault]] = {}
        for fault in (fault for fault in faults if fault.is_link_fault):
            of_links.setdefault(KINDS[fault.kind].recorded_as, []).append(fault)
        of_nodes = [
            [node_fault]
            for fault in faults
            if not fault.is_link_fault
            for node_fault in fault.split_by_node()
        ]
        if any(map(_restarts_nodes, faults)):
            await self._sampler.take_sample()  # the counters of a process die with it
        for [fault] in of_nodes:
            if self.cluster.state_of(fault.nodes[0]) == "died":  # a kill would hide the crash
                raise NodeLost(self.cluster.describe_exit(fault.nodes[0]))
        self.history.acknowledged.clear()
        parts = (self._begin_part(part, trigger) for part in (*of_nodes, *of_links.values()))
        return await asyncio.gather(*parts)

    async def _begin_part(self, faults: Sequence[Fault], trigger: KillTrigger) -> _Injection:
        first = faults[0]
        keys = [object() for _ in faults]
        has_come = first.scope is FaultScope.PROCESS and await self._wait_for(
            trigger, first.nodes[0]
        )
        self.expected_errors.update(_EXPECTED_ERRORS.get(first.kind, ()))
        for fault, key in zip(faults, keys, strict=True):
            if fault.kind not in _ALLOW_REPAIR:
                self._preventing_repair.append(fault)
                self.recovery.stop(RecoveryOutcome.INTERRUPTED)
            self.cluster.add_fault(fault, key)
        bounds = await self.cluster.apply_faults()
        if first.kind == "old-disk":  # recorded at its end, when the old disk is put back
            return _Injection(faults, keys, None)
        description = _describe(faults) + (trigger if has_come else "")
        number = self._record(faults, description, bounds)
        return _Injection(faults, keys, number)

    async def _end(self, injection: _Injection) -> None:
        faults, keys, number = injection
        if _restarts_nodes(faults[0]) and faults[0].scope is not FaultScope.PROCESS:
            await self._sampler.take_sample()
        for key in keys:
            self.cluster.faults.end_by_key(key)
        bounds = await self.cluster.apply_faults()
        if number is None:
            number = self._record(
                faults, f"the disk of {faults[0].nodes[0]} was rolled back", bounds
            )
        self._log.end(number, bounds)

    def _observe_recovery_from(self, ended: Sequence[_Injection]) -> None:
        for injection in ended:
            for fault in injection.faults:
                if fault.kind not in _ALLOW_REPAIR:
                    self._preventing_repair.remove(fault)
        if not self._preventing_repair:
            self.recovery.start(max(fault.ended.until_s for fault in self.faults if fault.ended))

    def _record(self, faults: Sequence[Fault], description: str, bounds: TimeBounds) -> int:
        first = faults[0]
        targets = self._targets_of(faults)
        number = self._log.begin(KINDS[first.kind].recorded_as, description, targets, bounds)
        if first.kind in ("wipe", "old-disk"):
            self._sampler.note_lost_disk(node := first.nodes[0])
            self._log.end(self._log.begin("wipe", f"{node} lost its disk", targets, bounds), bounds)
        return number

    def _targets_of(self, faults: Sequence[Fault]) -> list[str]:
        """The targets to record: directions for a cut, links for other network faults, or nodes."""
        nodes = self.cluster.nodes
        clients = self.cluster.clients
        directions = {
            direction for fault in faults for direction in fault.directions(nodes, clients)
        }
        if faults[0].scope is FaultScope.TRAFFIC:
            links = {
                link
                for direction in directions
                for link, _ in direction.streams
                if link.target in nodes
            }
            return [str(link) for link in sorted(links)]
        return [str(direction) for direction in sorted(directions)] or list(faults[0].nodes)

    async def _wait_for(self, trigger: KillTrigger, node: str) -> bool:
        if trigger is KillTrigger.ACKNOWLEDGEMENT:
            with suppress(TimeoutError):
                async with asyncio.timeout(_TRIGGER_S_MAX):
                    return await self.history.acknowledged.wait()
        if trigger is KillTrigger.CHECKPOINT and await self.deployment.wait_for_checkpoint(
            node, _TRIGGER_S_MAX
        ):
            await asyncio.sleep(next(self._delays_s))
            return True
        return False

    # ---- members

    async def change_members(self, change: MembershipChange) -> None:
        """Plan and commit a membership change, as an operator would. Rebalancing then begins.

        Raises:
            ClusterError: the cluster rejected the change, or the request failed.
        """
        try:
            async with self.operator_client(change.through) as client:
                shown = await client.plan_changes(
                    {"join": change.join, "replace": change.replace, "leave": change.leave}
                )
                bounds = await self._time(client.commit_plan(str(shown["plan"])))
        except DynamoError as error:
            raise ClusterError(f"membership change failed: {error}") from error
        self._log.record_event("ordered", bounds.from_s)
        for node in change.replace:
            self._dismiss(node, bounds)

    async def remove_member(self, node: str) -> None:
        """Remove a lost node, as an operator would. Its partitions then begin to move to others.

        Raises:
            ClusterError: the cluster rejected the removal, or the request failed.
        """
        try:
            async with self.operator_client(self.serving_nodes[0]) as client:
                bounds = await self._time(client.remove(node))
        except DynamoError as error:
            raise ClusterError(f"cannot remove {node}: {error}") from error
        self._dismiss(node, bounds)

    def operator_client(self, node: str) -> Client:
        """A new client of one node that bypasses the proxies, and has the usual timeout."""
        return Client([self.cluster.url(node)], **self.deployment.login)

    def _dismiss(self, node: str, bounds: TimeBounds) -> None:
        self.members = tuple(member for member in self.members if member != node)
        injection = self._lost.pop(node)
        if injection.number is not None:
            self._log.end(injection.number, bounds)
        self._observe_recovery_from([injection])

    async def _time(self, work: Awaitable[object]) -> TimeBounds:
        begun_s = self.clock_s()
        await work
        return TimeBounds(from_s=begun_s, until_s=self.clock_s())


def _restarts_nodes(fault: Fault) -> bool:
    return KINDS[fault.kind].recorded_as in ("kill", "clock")


def _describe(faults: Sequence[Fault]) -> str:
    if len(faults) > 2:
        return f"{faults[0].sentence}, and {len(faults) - 1} more faults"
    return ", and ".join(fault.sentence for fault in faults)
