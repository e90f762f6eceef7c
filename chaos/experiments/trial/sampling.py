"""Samples the metrics of all nodes at a fixed interval."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final

from chaos.checkers.recordings.recording import ClusterSample
from chaos.clusters.observer import ObjectKey
from chaos.clusters.proxies.toxiproxy.api import first_error_task_group
from chaos.experiments.trial.deployments.deployment import Deployment

INTERVAL_S: Final = 0.5

WATCHED_MAX: Final = 20
"""Objects whose replicas are compared in each sample. More would add noticeable load."""

WATCHED_KEYS_LIGHT: Final = 4

_HINT_COUNTERS: Final = ("stored", "delivered", "superseded", "expired")


class Sampler:
    """Samples the nodes' metrics and replicas during the block of `run_in_background`.

    A node's hint counters are on its disk and survive restarts. If the disk is lost, the totals use
    the counters of the last sample before the loss.

    Attributes:
        samples: the samples taken so far.
        watched: objects to compare, and their primaries.
    """

    def __init__(self, deployment: Deployment, clock_s: Callable[[], float]) -> None:
        self.samples: list[ClusterSample] = []
        self.watched: Mapping[ObjectKey, Sequence[str]] = {}
        self._deployment = deployment
        self._clock_s = clock_s
        self._disks = Counter[str]()
        self._ledgers: dict[tuple[str, int], dict[str, float]] = {}

    @asynccontextmanager
    async def run_in_background(self) -> AsyncIterator[None]:
        """Take samples during the block. An error in sampling ends the block."""
        async with first_error_task_group() as group:
            looking = group.create_task(self._run())
            yield
            looking.cancel()

    async def _run(self) -> None:
        while True:
            begun_s = self._clock_s()
            await self.take_sample()
            await asyncio.sleep(max(0.0, begun_s + INTERVAL_S - self._clock_s()))

    async def take_sample(self) -> None:
        """Take one sample."""
        cluster = self._deployment.cluster
        serving = [node for node in self._deployment.nodes if cluster.state_of(node) == "serving"]
        figures, divergent, link_bytes = await asyncio.gather(
            self._deployment.observer.read_stats(serving),
            self._divergent(serving),
            self._deployment.count_link_bytes(),
        )
        for node, seen in figures.items():
            self._ledgers[node, self._disks[node]] = seen
        sample = ClusterSample(
            at_s=self._clock_s(),
            nodes={node: _telling(seen) for node, seen in figures.items()},
            states={node: str(cluster.state_of(node)) for node in cluster.nodes},
            watched=len(self.watched),
            divergent=divergent,
            link_bytes=link_bytes,
        )
        self.samples.append(sample)

    def note_lost_disk(self, node: str) -> None:
        """Keep the node's hint counters so far; its new disk counts from zero."""
        self._disks[node] += 1

    def drop_hint_counters_of(self, node: str) -> None:
        """Exclude a departed node's hint counters from the totals.

        It delivers its last hints and exits between two samples, so its counters are incomplete.
        """
        self._ledgers = {disk: seen for disk, seen in self._ledgers.items() if disk[0] != node}

    def sum_hint_counters(self) -> dict[str, int]:
        """The hint counters, summed over all nodes and disks, and the hints `held` now."""
        sums = {
            name: sum(int(seen[f"hints_{name}_total"]) for seen in self._ledgers.values())
            for name in _HINT_COUNTERS
        }
        newest = self.samples[-1].nodes if self.samples else {}
        return sums | {"held": sum(int(seen["hints_held"]) for seen in newest.values())}

    async def _divergent(self, serving: Collection[str]) -> int | None:
        """Count the watched objects that differ between their primaries; None if none is watched.

        Only serving nodes are asked, because a paused one would delay the sample by seconds.
        """
        if not self.watched:
            return None
        asked = {
            place: [primary for primary in primaries if primary in serving]
            for place, primaries in self.watched.items()
        }
        return await self._deployment.observer.count_divergent_objects(self.watched, asked)


def _telling(figures: Mapping[str, float]) -> dict[str, float]:
    """Keep only the metrics that concern faults and repair."""
    return {name: value for name, value in figures.items() if name in KEPT_FIGURES}


KEPT_FIGURES: Final = frozenset(
    {
        "up",
        "os_pid",
        "memory_total",
        "task_failures_total",
        "peers_connected",
        "peer_dials_total",
        "opinions_changed_total",
        "requests_from_peers_total",
        "requests_to_peers_total",
        "replies_late_total",
        "peer_bytes_in_total",
        "peer_bytes_out_total",
        "node_gets_total",
        "node_puts_total",
        "reads_unmet_total",
        "writes_unmet_total",
        "stand_ins_asked_total",
        "reads_rerouted_total",
        "writes_hedged_total",
        "coordinators_bypassed_total",
        "hints_held",
        "hints_stored_total",
        "hints_delivered_total",
        "hints_superseded_total",
        "hints_expired_total",
        "hint_waits_failed_total",
        "read_repairs_total",
        "exchanges_total",
        "exchanges_failed_total",
        "exchange_keys_compared_total",
        "exchange_keys_pulled_total",
        "exchange_keys_pushed_total",
        "exchange_hashes_in_total",
        "exchange_hashes_out_total",
        "move_keys_copied_total",
        "tombstones_held",
        "tombstones_collected_total",
        "corrupted_records_total",
        "node_get_fsm_siblings_100",
        "http_failures_total",
        "http_shed_total",
        "commits_total",
        "commits_failed_total",
        "commit_delay_seconds",
        "clock_offset_seconds",
        "placement_epoch",
        "region_lag_seconds",
    }
)
