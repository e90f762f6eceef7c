"""Section 6.5: foreground latency while a wiped node is rebuilt, with and without throttling.

A rebuild is the one kind of repair that can bypass the admission controller completely: it is never
throttled below `refill_bytes_per_s_min`. Its duration depends on the machine, so the load is
applied in short slices. A slice counts only if the rebuild was still copying keys at its end.
"""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from msgspec import Struct

from chaos.errors import ClusterError
from chaos.experiments.paper.samples import (
    SAMPLES_MIN,
    Sample,
    check_load,
    compare_ratio,
    estimate_latency,
    pool_samples,
    tabulate_latencies,
)
from chaos.experiments.paper.testbed import Testbed, read_stats
from chaos.report.paper.content import Check, Panel, SectionReport
from dynamo.core.ids import NodeId
from dynamo.local.cluster import LocalCluster

NO_REPAIR = "no repair"
THROTTLED = "throttled"
UNTHROTTLED = "unthrottled"

_GUARANTEED_BYTES_PER_S: Final = {THROTTLED: 0, UNTHROTTLED: 2**40}
_WIPED: Final = NodeId("n3")
_LOAD_SHARE: Final = 0.25
_VALUE_BYTES: Final = 16_000
_REBUILD_S_MAX: Final = 180.0
_POLL_S: Final = 0.1
_SPEEDUP_MIN: Final = 1.5
_IDLE_SHARE_MAX: Final = 0.05


class Slice(Struct):
    """A short period of load, with the keys rebuilt and the work that the controllers admitted."""

    sample: Sample
    elapsed_s: float
    copied_keys: float
    admitted_units: float


class Results(Struct):
    """The raw numbers. `slices` has one list per round for each variant."""

    rate_hz: float
    keys: int
    slices: dict[str, list[list[Slice]]]


async def measure(testbed: Testbed) -> Results:
    """Measure each variant in every round. The order is fixed, so that rounds end fully rebuilt."""
    keys = testbed.size(25_000, short=6_000)
    async with testbed.start_cluster(3) as cluster:
        rate_hz = _LOAD_SHARE * await testbed.measure_peak_hz(cluster)
        testbed.progress.print_line(f"writing {keys * _VALUE_BYTES / 1e6:.0f} MB to rebuild")
        await testbed.apply_load(
            cluster,
            1.0,
            0.1,
            bucket="cold",
            keys=keys,
            value_bytes=_VALUE_BYTES,
            preload=True,
            connections=24,
            quorums=(("w", "all"),),
        )
        results = Results(rate_hz, keys, {NO_REPAIR: [], THROTTLED: [], UNTHROTTLED: []})
        runner = _RebuildRunner(testbed, cluster, rate_hz, keys)
        for number in range(1, testbed.rounds + 1):
            for variant in (THROTTLED, UNTHROTTLED, NO_REPAIR):
                testbed.progress.print_line(f"round {number} of {testbed.rounds}: {variant}")
                results.slices[variant].append(await runner.measure_variant(variant))
    return results


@dataclass(frozen=True, slots=True)
class _RebuildRunner:
    testbed: Testbed
    cluster: LocalCluster
    rate_hz: float
    keys: int

    async def measure_variant(self, variant: str) -> list[Slice]:
        wanted = self.testbed.size(4, short=1)
        if variant == NO_REPAIR:
            await self._wait_for_rebuild("finish", lambda stats: not stats["refill_nodes_left"])
            await self._warm_up(2.0)
            return [await self._measure_slice() for _ in range(wanted)]
        slices: list[Slice] = []
        for _ in range(wanted):  # a fast machine needs several rebuilds
            await self._start_rebuild(_GUARANTEED_BYTES_PER_S[variant])
            if variant == THROTTLED:
                await self._warm_up(5.0)  # the controller starts at a low rate
            while len(slices) < wanted:
                latest = await self._measure_slice()
                if not await self._is_copying():
                    break
                slices.append(latest)
            if len(slices) == wanted:
                break
        return slices

    async def _warm_up(self, duration_s: float) -> None:
        await self.testbed.apply_load(
            self.cluster, self.rate_hz, self.testbed.size(duration_s, short=0.1)
        )

    async def _start_rebuild(self, bytes_per_s: int) -> None:
        nodes = self.cluster.nodes
        await nodes[_WIPED].kill()
        outdated = [
            node for node in nodes.values() if node.config.refill_bytes_per_s_min != bytes_per_s
        ]
        for node in outdated:
            node.reconfigure(lambda config: replace(config, refill_bytes_per_s_min=bytes_per_s))
        async with asyncio.TaskGroup() as group:
            for node in outdated:
                if node.node_id != _WIPED:
                    group.create_task(node.restart())
        await nodes[_WIPED].restart(wiped=True)
        await self.cluster.wait_until_connected()
        await self._wait_for_rebuild("start", lambda stats: stats["exchange_keys_pulled_total"] > 0)

    async def _is_copying(self) -> bool:
        stats = await read_stats(self.cluster.nodes[_WIPED])
        return stats["refill_nodes_left"] > 0 and stats["exchange_keys_pulled_total"] < self.keys

    async def _wait_for_rebuild(self, verb: str, test: Callable[[dict[str, float]], bool]) -> None:
        node = self.cluster.nodes[_WIPED]
        deadline_s = time.monotonic() + _REBUILD_S_MAX
        while not test(await read_stats(node)):
            if time.monotonic() > deadline_s:
                raise ClusterError(
                    f"the rebuild did not {verb} within {_REBUILD_S_MAX:g} s; see {node.log_path}"
                )
            await asyncio.sleep(_POLL_S)

    async def _measure_slice(self) -> Slice:
        before = await self._read_progress()
        sample = await self.testbed.apply_load(
            self.cluster,
            self.rate_hz,
            self.testbed.size(1.05, short=0.15),
            warmup_s=self.testbed.size(0.2, short=0.1),
        )
        after = await self._read_progress()
        return Slice(sample, *(new - old for old, new in zip(before, after, strict=True)))

    async def _read_progress(self) -> tuple[float, float, float]:
        stats = await read_stats(self.cluster.nodes[_WIPED])
        return time.monotonic(), stats["exchange_keys_pulled_total"], stats["pacing_units_total"]


def _copy_rate_hz(rounds: list[list[Slice]]) -> float | None:
    slices = [time_slice for slices_of_round in rounds for time_slice in slices_of_round]
    if not slices:
        return None
    return sum(time_slice.copied_keys for time_slice in slices) / sum(
        time_slice.elapsed_s for time_slice in slices
    )


def _check_rebuilds(results: Results) -> list[Check]:
    rounds = results.slices
    active = {
        name: sum(any(time_slice.copied_keys for time_slice in slices) for slices in rounds[name])
        for name in rounds
    }
    units = {
        name: sum(
            time_slice.admitted_units
            for slices_of_round in rounds[name]
            for time_slice in slices_of_round
        )
        for name in rounds
    }
    rates_hz = {name: _copy_rate_hz(rounds[name]) for name in (THROTTLED, UNTHROTTLED, NO_REPAIR)}
    slow_hz, fast_hz, idle_hz = rates_hz.values()
    if slow_hz is None or fast_hz is None or idle_hz is None:
        missing = " or ".join(f'"{name}"' for name, rate_hz in rates_hz.items() if rate_hz is None)
        return [Check(False, f"The repair rate is not known: no load was measured for {missing}.")]
    total = len(rounds[NO_REPAIR])
    return [
        Check(
            # Routine anti-entropy also copies a few keys whose writes are still in flight.
            active[THROTTLED] == active[UNTHROTTLED] == total
            and all(rounds[NO_REPAIR])
            and idle_hz < _IDLE_SHARE_MAX * fast_hz,
            f"Keys were being rebuilt in {active[THROTTLED]} of {total} throttled rounds and"
            f" {active[UNTHROTTLED]} of {total} unthrottled rounds. Without a rebuild, the node"
            f" fetched {idle_hz:,.0f} keys per second, which must be under {_IDLE_SHARE_MAX:.0%}"
            " of the unthrottled rate.",
        ),
        Check(
            fast_hz >= _SPEEDUP_MIN * slow_hz > 0 and units[THROTTLED] > units[UNTHROTTLED],
            f"The rebuild copied {slow_hz:,.0f} keys per second when throttled, and {fast_hz:,.0f}"
            f" when not, which must be at least {_SPEEDUP_MIN} times as many. The admission"
            f" controller handled {units[THROTTLED]:,.0f} and {units[UNTHROTTLED]:,.0f} units of"
            " work, respectively, and must handle more when throttled.",
        ),
    ]


def conclude(results: Results) -> SectionReport:
    """Compare the results with the paper's account, which gives no measurements."""
    samples = {
        name: [pool_samples([time_slice.sample for time_slice in slices]) for slices in rounds]
        for name, rounds in results.slices.items()
    }
    rebuilds = _check_rebuilds(results)
    p99 = {name: estimate_latency(rounds, "p99") for name, rounds in samples.items()}
    comparisons = [
        compare_ratio(
            "Uncontrolled background work competes for resources, and slows reads and writes.",
            "The p99 was {} during unthrottled repair, and {} without repair",
            p99[UNTHROTTLED],
            p99[NO_REPAIR],
        ).require(rebuilds[0]),
        compare_ratio(
            "An admission controller that watches foreground latency limits this interference.",
            "The p99 was {} during unthrottled repair, and {} during throttled repair",
            p99[UNTHROTTLED],
            p99[THROTTLED],
        ).require(*rebuilds),
    ]
    latency = Panel(
        title="Foreground latency (ms)",
        x_label=f"reads and writes, at {results.rate_hz:,.0f} requests per second",
        groups=list(SAMPLES_MIN),
        series={
            name: [estimate_latency(rounds, statistic).overall for statistic in SAMPLES_MIN]
            for name, rounds in samples.items()
        },
    )
    speed = Panel(
        title="Repair rate (keys per second)",
        x_label="",
        groups=["rebuild of a wiped node"],
        series={name: [_copy_rate_hz(rounds)] for name, rounds in results.slices.items()},
    )
    return SectionReport(
        method=f"Three nodes hold {results.keys:,} values of {_VALUE_BYTES // 1000} kB, and serve"
        f" requests for other keys at {_LOAD_SHARE:.0%} of their peak throughput. One node is wiped"
        " and rebuilt. The throttled variant sets refill_bytes_per_s_min to 0, so that the"
        " admission controller sets the rate, and the unthrottled variant sets it to 1 TiB. The"
        " store's default lies between the two. Requests count only while keys remain to be"
        " copied. The controller starts slowly, so a longer throttled rebuild may reach a higher"
        " rate and latency than the first seconds that are measured here.",
        comparisons=comparisons,
        checks=[
            *rebuilds,
            check_load([sample for rounds in samples.values() for sample in rounds]),
        ],
        panels=[[latency, speed]],
        tables=[tabulate_latencies(samples)],
    )
