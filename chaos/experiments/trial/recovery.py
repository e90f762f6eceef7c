"""Observes how long replicas take to converge after a fault, while the load continues.

Under load, replicas are rarely identical, because some write is always in flight. The observer
therefore notes the versions that exist when the fault ends, and waits until every primary holds
them or their successors. It reads only each node's own copies, which repairs nothing.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import reduce
from itertools import count
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import KeyPlacement, Recovery, RecoveryOutcome
from chaos.clusters.observer import ObjectKey
from chaos.clusters.proxies.toxiproxy.api import first_error_task_group
from chaos.experiments.trial.deployments.deployment import Deployment
from chaos.workloads.clients.lab_client import TrialRequests
from dynamo.core.ids import Actor
from dynamo.core.reports.local_copies import HeldHint, LocalCopyReport
from dynamo.core.versioning.siblings import DottedVersionVector

POLL_S: Final = 0.05

_POLLS_PER_SURVEY: Final = 20
"""How often all nodes are asked about a key that stays behind, in case its versions are gone."""

_KEYS_AT_ONCE: Final = 8
"""Limits the observer's concurrent requests, so that they do not delay those of the load."""

_NOTHING: Final = DottedVersionVector(entries={})


@dataclass(slots=True)
class _Watch:
    """The observation of one bucket after one fault."""

    mode: str
    bucket: str
    key_count: int
    places: Sequence[ObjectKey]
    healed_s: float
    behind_s: float


@dataclass(slots=True)
class _KeyProgress:
    """The versions that a key's primaries must get, and the `current` nodes that have them."""

    place: ObjectKey
    versions: DottedVersionVector
    current: set[str]

    def note(self, reports: Mapping[str, LocalCopyReport]) -> None:
        """Add the nodes whose own copy holds, or has superseded, all the versions."""
        for node, report in reports.items():
            if _clock_of(report).covers(self.versions):
                self.current.add(node)


class RecoveryObserver:
    """Records a `Recovery` of each bucket after each fault, during `run_in_background`.

    Attributes:
        modes: the objects to observe, and their modes.
        placements: the current primaries of these objects.
        recoveries: the observations that have ended.
    """

    def __init__(
        self,
        deployment: Deployment,
        history: TrialRequests,
        clock_s: Callable[[], float],
        serving_nodes: Callable[[], Sequence[str]],
    ) -> None:
        self.modes: Mapping[ObjectKey, ConsistencyMode] = {}
        self.placements: Mapping[ObjectKey, KeyPlacement] = {}
        self.recoveries: list[Recovery] = []
        self._deployment = deployment
        self._history = history
        self._clock_s = clock_s
        self._serving_nodes = serving_nodes
        self._turns = asyncio.Semaphore(_KEYS_AT_ONCE)
        self._group: asyncio.TaskGroup | None = None
        self._watches: dict[asyncio.Task[None], _Watch] = {}

    @asynccontextmanager
    async def run_in_background(self) -> AsyncIterator[None]:
        """Allow observations during the block. Those that outlast it end unfinished."""
        async with first_error_task_group() as self._group:
            try:
                yield
            finally:
                self._group = None
                self.stop(RecoveryOutcome.NOT_CONVERGED)

    def start(self, healed_s: float) -> None:
        """Begin to observe every bucket, because a fault has just ended."""
        if self._group is None:
            return
        written_s = {
            operation.bucket_and_key: operation.invoked_s
            for operation in self._history.operations()
            if operation.is_write
        }
        buckets: dict[tuple[str, str], list[ObjectKey]] = {}
        # If not all keys are observed, prefer the most recently written, which are likely behind.
        for place in sorted(self.modes, key=lambda place: -written_s.get(place[1:], 0.0)):
            buckets.setdefault((self.modes[place].name, place[1]), []).append(place)
        for (mode, bucket), places in buckets.items():
            watched = places[: self._deployment.recovery_keys_max]
            watch = _Watch(mode, bucket, len(places), watched, healed_s, behind_s=healed_s)
            self._watches[self._group.create_task(self._observe(watch))] = watch

    def stop(self, outcome: RecoveryOutcome) -> None:
        """End the observations in progress with this outcome."""
        for task, watch in self._watches.items():
            if task.cancel():
                self._record(watch, outcome)
        self._watches.clear()

    async def wait(self, within_s: float) -> None:
        """Wait until every bucket has converged, or for `within_s` after the last fault ended."""
        if self._watches:
            healed_s = max(watch.healed_s for watch in self._watches.values())
            await asyncio.wait(self._watches, timeout=healed_s + within_s - self._clock_s())
            self.stop(RecoveryOutcome.NOT_CONVERGED)

    async def _observe(self, watch: _Watch) -> None:
        """Note the versions of all keys, and wait until the primaries have them.

        Only one key is polled. The others are compared again when that one has converged.
        """
        keys = await asyncio.gather(*map(self._survey, watch.places))
        while keys := [key for key in keys if self._find_behind(key)]:
            await self._wait_for_key(watch, keys[0])
            await asyncio.gather(*map(self._compare, keys[1:]))
        self._record(watch, RecoveryOutcome.CONVERGED)

    async def _wait_for_key(self, watch: _Watch, key: _KeyProgress) -> None:
        for poll in count(1):
            if poll % _POLLS_PER_SURVEY == 0:
                remaining = await self._survey(key.place)
                key.versions = _intersect(key.versions, remaining.versions)
            asked_s = self._clock_s()
            if await self._compare(key):
                watch.behind_s = asked_s
            if not self._find_behind(key):
                return
            await asyncio.sleep(POLL_S)

    async def _compare(self, key: _KeyProgress) -> bool:
        """Ask the primaries that were behind again, and return whether one was seen to still be."""
        reports = await self._read(key.place, self._find_behind(key))
        key.note(reports)
        return not key.current.issuperset(reports)

    async def _survey(self, place: ObjectKey) -> _KeyProgress:
        """Find all versions of a key in any copy or hint, and the nodes that have them all.

        The primaries are read last, so that a hint that is delivered meanwhile is not missed.
        """
        while True:
            nodes = set(self._serving_nodes())
            primaries = nodes.intersection(self.placements[place].primaries)
            reports = await self._read(place, nodes - primaries)
            reports |= await self._read(place, primaries)
            if reports.keys() == nodes:
                break
            await asyncio.sleep(POLL_S)
        clocks = [_clock_of(report) for report in reports.values()]
        clocks += [_clock_of(hint) for report in reports.values() for hint in report.hints]
        key = _KeyProgress(place, reduce(DottedVersionVector.merge, clocks, _NOTHING), set())
        key.note(reports)
        return key

    async def _read(self, place: ObjectKey, nodes: Collection[str]) -> dict[str, LocalCopyReport]:
        serving = [node for node in self._serving_nodes() if node in nodes]
        async with self._turns:
            return await self._deployment.observer.read_local_copies(place, serving)

    def _find_behind(self, key: _KeyProgress) -> list[str]:
        return [node for node in self.placements[key.place].primaries if node not in key.current]

    def _record(self, watch: _Watch, outcome: RecoveryOutcome) -> None:
        recovery = Recovery(
            mode=watch.mode,
            bucket=watch.bucket,
            outcome=outcome,
            healed_s=watch.healed_s,
            behind_s=watch.behind_s,
            until_s=self._clock_s(),
            keys=watch.key_count,
            watched=len(watch.places),
        )
        self.recoveries.append(recovery)


def _clock_of(copy: LocalCopyReport | HeldHint) -> DottedVersionVector:
    live_actors = [value.dot.partition(":")[0] for value in copy.values]
    entries = {
        Actor(bytes.fromhex(dot.actor)): (dot.counter, dot.counter - live_actors.count(dot.actor))
        for dot in copy.clock
    }
    return DottedVersionVector(entries=entries)


def _intersect(first: DottedVersionVector, second: DottedVersionVector) -> DottedVersionVector:
    """The versions in both clocks. Those of a collected tombstone or an expired hint drop out."""
    entries = {
        actor: (min(seen, second.entries[actor][0]), min(gone, second.entries[actor][1]))
        for actor, (seen, gone) in first.entries.items()
        if actor in second.entries
    }
    return DottedVersionVector(entries=entries)
