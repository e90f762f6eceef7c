"""Runs consistent, strict and sloppy clients on each side of a partition, and predicts failures.

The page shows `since_change`, the totals from the moment a fault began or ended. The prediction is
exact only after the nodes have detected the change, so `total` counts that period separately.
"""

import asyncio
import dataclasses
import itertools
import time
from contextlib import suppress
from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from chaos.checkers.predictions.availability import READ, can_be_answered
from chaos.checkers.recordings.modes import ConsistencyMode, N
from chaos.checkers.recordings.recording import KeyPlacement
from chaos.clusters.cluster_state import mode_for_quorums
from chaos.clusters.control import ClusterControl
from chaos.demo.page.clients import BUCKET, BUCKET_TYPES, LoadClients, choose_keys
from chaos.demo.page.key import DemoRequest
from chaos.demo.page.score import RequestCounts, Scoreboard
from chaos.demo.page.watch import NodePoller
from chaos.demo.replica_count import change_n
from chaos.errors import SettingError
from dynamo.client.buckets import BucketClient
from dynamo.client.reports import parse_report
from dynamo.core.buckets.properties import Properties
from dynamo.core.quorums.quorum import majority, quorum_to_replica_count
from dynamo.core.reports.members import KeyLocation
from dynamo.errors import DynamoError

REQUESTS_PER_S: Final = 50
LINGER_S: Final = 2.0
"""The load stops this long after a browser has last polled the page's state."""

_IN_FLIGHT_MAX: Final = 100


_Count = Annotated[int, Meta(ge=1)]


class LoadChange(Struct, frozen=True, forbid_unknown_fields=True):
    """The settings to change. N belongs to the buckets; R and W come with each request."""

    n: _Count | None = None
    r: _Count | None = None
    w: _Count | None = None
    paused: bool | None = None


class BackgroundLoad:
    """Generates the page's background load: `REQUESTS_PER_S`, divided among all its clients.

    Attributes:
        why_no_consistent: why the consistent clients cannot run; "" if they can.
    """

    def __init__(self, cluster: ClusterControl, poller: NodePoller) -> None:
        self.why_no_consistent = ""
        self._cluster = cluster
        self._poller = poller
        self._clients = {kind: LoadClients(kind) for kind in BUCKET_TYPES}
        self._scores = {kind: Scoreboard() for kind in BUCKET_TYPES}
        self._n = N
        self._r = 2
        self._w = 2
        self._properties: Properties | None = None
        self._properties_digest = ""
        self._is_paused = False
        self._wanted = asyncio.Event()
        self._run_until_s = 0.0
        self._placements: dict[str, KeyPlacement] = {}
        self._placements_version: object = None
        self._scored_conditions: object = None
        self._is_change_detected = False

    @property
    def _kinds(self) -> list[str]:
        return [kind for kind in BUCKET_TYPES if kind != "consistent" or not self.why_no_consistent]

    def _open_bucket(self, node: str, kind: str) -> BucketClient:
        return self._poller.client(node).bucket(BUCKET, bucket_type=BUCKET_TYPES[kind])

    def keep_running(self) -> None:
        """Keep the load running for another `LINGER_S`. Called whenever a browser polls."""
        self._run_until_s = time.monotonic() + LINGER_S
        self._wanted.set()

    async def read_settings(self) -> None:
        """Start with the N, R and W that the cluster is configured with."""
        node = next(iter(self._cluster.nodes))
        properties = await self._cluster.observer.read_default_properties(node)
        self._properties = properties
        n = properties.n_val
        r, w = (quorum_to_replica_count(count, n) for count in (properties.r, properties.w))
        self._set_n_r_w(n, max(r, 1), max(w, 1))

    def with_quorums(self, asked: DemoRequest) -> DemoRequest:
        """Apply the selected R and W to a request. Consistent requests always use a majority."""
        if asked.consistent:
            return asked
        return replace(asked, r=asked.r or self._r, w=asked.w or self._w)

    async def change_settings(self, asked: LoadChange) -> None:
        """Change N, R or W, or pause the load. Raises `SettingError` if that is impossible now."""
        cluster_state = self._cluster.current_state()
        n = asked.n or self._n
        if max(asked.r or 1, asked.w or 1) > n:
            raise SettingError(f"R and W must not exceed N, which is {n}")
        if n != self._n:
            if n > len(cluster_state.nodes):
                raise SettingError(f"N={n} requires {n} nodes; add a node first")
            if cluster_state.cuts or len(cluster_state.serving_nodes) < len(cluster_state.nodes):
                raise SettingError(
                    "Changing N moves replicas, so all nodes and links must be healthy. Heal the"
                    " network and start all nodes first. You can change R and W at any time."
                )
            client = self._poller.client(cluster_state.serving_nodes[0])
            await change_n(client, sorted({BUCKET_TYPES[kind] for kind in self._kinds}), n)
        self._set_n_r_w(n, asked.r or self._r, asked.w or self._w)
        if asked.paused is not None:
            self._is_paused = asked.paused

    def report(self) -> dict[str, object]:
        """What the page displays: the load's settings, and the results on each side of a split."""
        self._restart_if_changed()
        now_s = time.monotonic()
        sides = [
            {"nodes": side}
            | {
                kind: {
                    "since_change": score.total_since_change(side),
                    "total": score.total(side),
                    "seconds": score.counts_by_second(side, now_s),
                }
                for kind, score in self._scores.items()
            }
            for side in self._cluster.current_state().split_sides
        ]
        settings = {"n": self._n, "r": self._r, "w": self._w, "paused": self._is_paused}
        return {**settings, "sides": sides, "why_no_consistent": self.why_no_consistent}

    async def run(self) -> None:
        """Send requests at a fixed rate while a page is open, until cancelled.

        A request does not wait for earlier ones, up to `_IN_FLIGHT_MAX` at once.
        """
        slots = asyncio.Semaphore(_IN_FLIGHT_MAX)
        async with asyncio.TaskGroup() as requests:
            for number in itertools.count():
                await asyncio.sleep(len(self._kinds) / REQUESTS_PER_S)
                while self._is_paused or time.monotonic() > self._run_until_s:
                    self._wanted.clear()
                    await self._wanted.wait()
                with suppress(DynamoError):
                    await self._locate_keys()
                    await self._follow_properties()
                self._restart_if_changed()
                for kind in self._kinds:
                    await slots.acquire()
                    request = requests.create_task(self._request(kind, number))
                    request.add_done_callback(lambda _: slots.release())

    def _set_n_r_w(self, n: int, r: int, w: int) -> None:
        counts = n, min(r, n), min(w, n)
        if counts != (self._n, self._r, self._w):
            self._n, self._r, self._w = counts
            for clients in self._clients.values():
                clients.forget_writes()

    async def _locate_keys(self) -> None:
        table = self._poller.table
        answering = list(self._poller.reports)
        if table is None or not answering:
            return
        if (version := (table.epoch, self._kinds)) == self._placements_version:
            return
        node = table.node if table.node in answering else answering[0]
        placements = {}
        for kind in self._kinds:
            bucket = self._open_bucket(node, kind)
            for key in choose_keys(kind):
                place = parse_report(await bucket.locate(key), KeyLocation)
                placements[key] = KeyPlacement(
                    bucket=BUCKET,
                    key=key,
                    primaries=tuple(holder.node for holder in place.primaries),
                    stand_ins=tuple(holder.node for holder in place.stand_ins),
                )
        self._placements = placements
        self._placements_version = version
        self._set_n_r_w(place.n_val, self._r, self._w)

    async def _follow_properties(self) -> None:
        """Read the quorums that the predictions depend on again, if they may have changed."""
        reports = self._poller.reports
        node = min(reports, default=None)
        if node and reports[node].gossip.digest != self._properties_digest:
            self._properties = await self._cluster.observer.read_default_properties(node)
            self._properties_digest = reports[node].gossip.digest

    def _restart_if_changed(self) -> None:
        conditions = (
            self._cluster.current_state(),
            self._placements_version,
            self._properties,
            self._cluster.switches,
            self._n,
            self._r,
            self._w,
        )
        if conditions != self._scored_conditions:
            for score in self._scores.values():
                score.record_change(time.monotonic())
            self._scored_conditions = conditions
            self._is_change_detected = False
        if not self._is_change_detected:
            for score in self._scores.values():
                score.reset_totals(time.monotonic())
            self._is_change_detected = self._poller.are_faults_detected()

    def _add_bucket_quorums(self, mode: ConsistencyMode) -> ConsistencyMode:
        """Add the quorums that a request inherits from its bucket, such as PR, PW and DW."""
        if mode.linearizable or self._properties is None:
            return mode
        properties = dataclasses.replace(self._properties, n_val=mode.n, r=mode.r, w=mode.w)
        return mode_for_quorums(properties, sloppy=mode.sloppy)

    async def _request(self, kind: str, number: int) -> None:
        cluster_state = self._cluster.current_state()
        clients = self._clients[kind]
        sent_s = time.monotonic()
        if not (sides := cluster_state.split_sides):
            return
        side_number, side = divmod(number, len(sides))
        node = sides[side][side_number % len(sides[side])]
        key, action = clients.next_key_and_action(side)
        if key not in self._placements:
            return
        bucket = self._open_bucket(node, kind)
        r = self._r
        w = self._w
        if kind == "consistent":
            r = w = majority(len(self._placements[key].primaries))
        mode = ConsistencyMode(
            n=self._n, r=r, w=w, sloppy=kind == "sloppy", linearizable=kind == "consistent"
        )
        effective_mode = self._add_bucket_quorums(mode)
        is_predictable = not (cluster_state.unsteady or cluster_state.bad_disks)
        placement = self._placements[key]
        predicted = is_predictable and not can_be_answered(
            placement, effective_mode, action, node, cluster_state.can_reach
        )
        refused = False
        stale = None
        try:
            if action == READ:
                stale = await clients.read(bucket, mode, side, key)
            else:
                await clients.write(bucket, mode, side, key)
        except DynamoError:
            refused = True
        result = RequestCounts(
            refused,
            predicted,
            reads=stale is not None,
            stale=bool(stale),
            predictable=is_predictable,
        )
        self._scores[kind].add(node, sent_s, result)
