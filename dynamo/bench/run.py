"""One benchmark run: prepares the bucket, writes the keys, applies the load, and sums up."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, replace
from math import inf
from random import Random

from dynamo.bench.cluster import NodeProcesses, find_node_processes, keys_by_primary, set_n_val
from dynamo.bench.connection import (
    BenchConnection,
    ContextConnection,
    PhaseState,
    PreloadConnection,
)
from dynamo.bench.cpu import cpu_s, rss_bytes
from dynamo.bench.load import PhaseConnectionRunner
from dynamo.bench.plan import BenchPlan
from dynamo.bench.pool import IdleConnectionPool
from dynamo.bench.requests import key_names
from dynamo.bench.schedule import ClosedLoop, OpenLoop, PreloadWorkload, ReadWriteMix
from dynamo.bench.summary import BenchSummary, CpuUse, summarize
from dynamo.bench.tally import BenchResults
from dynamo.errors import DynamoError

_DIALS_PER_S = 2000  # the assumed rate of opening connections, on a slow machine
_PROGRESS_S = 0.2  # interval of progress reports


class BenchFailed(DynamoError):
    """The run was not possible. The text has the reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BenchEnvironment:
    """The clocks and the display that a run uses.

    Attributes:
        now_s: a monotonic clock.
        own_cpu_s: returns the CPU time of this process.
        progress: called regularly with the phase, the fraction done (0 to 1), and the number of
            successful requests in this phase.
        on_results: receives the raw results, for callers that pool the latencies of several runs.
    """

    now_s: Callable[[], float]
    own_cpu_s: Callable[[], float]
    progress: Callable[[str, float, int], None]
    on_results: Callable[[BenchResults], None] = lambda _: None


async def run_benchmark(
    plan: BenchPlan, env: BenchEnvironment, pids: tuple[int, ...], keys: list[bytes] | None = None
) -> BenchSummary:
    """Run the benchmark, and return its result.

    Args:
        plan: its parameters.
        env: clocks and display.
        pids: the node processes whose CPU time is measured; empty to ask the nodes for theirs.
        keys: `plan.keys` names to use instead of the default ones. Repeat names to skew the load.

    Raises:
        ConfigError: the bucket's `n_val` cannot be set, or its primaries cannot be found.
        BenchFailed: the keys cannot be written.
    """
    if plan.n_val is not None:
        await set_n_val(plan, plan.n_val)
    keys = keys or key_names(plan.keys)
    shares = [keys]
    if plan.direct:
        by_primary = await keys_by_primary(plan, keys)
        plan = replace(plan, nodes=tuple(by_primary))
        shares = list(by_primary.values())
    if plan.preload:
        await _preload(plan, env, shares)
    processes = NodeProcesses(pids=pids) if pids else await find_node_processes(plan)
    return await _measure(plan, env, shares, processes)


async def _preload(plan: BenchPlan, env: BenchEnvironment, shares: list[list[bytes]]) -> None:
    """Write every key. Repeats failed writes, until nothing has succeeded for `timeout_s`."""
    tally = BenchResults(start_s=env.now_s())
    pace = ClosedLoop(end_s=inf)
    phases = [
        PhaseState(
            pace=pace, work=PreloadWorkload(keys=len(keys)), tally=tally, keys=keys, now_s=env.now_s
        )
        for keys in shares
    ]
    load = PhaseConnectionRunner(plan, phases, PreloadConnection)
    stored = 0
    stored_at_s = env.now_s()
    async with asyncio.TaskGroup() as group:
        carrying = group.create_task(load.run())
        while (
            tally.ok < plan.keys
            and not any(phase.refusal for phase in phases)
            and env.now_s() - stored_at_s < plan.timeout_s
        ):
            await asyncio.sleep(_PROGRESS_S)
            if tally.ok > stored:
                stored = tally.ok
                stored_at_s = env.now_s()
            env.progress("preload", tally.ok / plan.keys, tally.ok)
        carrying.cancel()
    if refusal := max(phase.refusal for phase in phases):
        raise BenchFailed(f"preload failed: the server rejected the writes: {refusal}")
    if tally.ok < plan.keys:
        raise BenchFailed(
            f"preload failed: wrote {tally.ok} of {plan.keys} keys, then no write succeeded for"
            f" {plan.timeout_s:g} s ({tally.describe_failures() or 'no response'})"
        )


async def _measure(
    plan: BenchPlan, env: BenchEnvironment, shares: list[list[bytes]], processes: NodeProcesses
) -> BenchSummary:
    # With a fixed rate, start after the connections are open. Requests that fell due earlier would
    # form a backlog, and inflate all later latencies.
    begin_s = env.now_s() + (0.0 if plan.rate is None else plan.connections / _DIALS_PER_S)
    start_s = begin_s + plan.warmup_s
    end_s = start_s + plan.duration_s
    tally = BenchResults(
        start_s=start_s, deadline_s=inf if plan.deadline_s is None else plan.deadline_s
    )
    rss_bytes_max: dict[int, int] = {}
    pace: ClosedLoop | OpenLoop = (
        ClosedLoop(end_s=end_s)
        if plan.rate is None
        else OpenLoop(rate=plan.rate, start_s=begin_s, end_s=end_s)
    )
    rng = Random(plan.seed)
    idle = IdleConnectionPool[BenchConnection]()
    phases = [
        PhaseState(
            pace=pace,
            work=ReadWriteMix(keys=len(keys), read_fraction=plan.read_fraction, rng=rng),
            tally=tally,
            keys=keys,
            now_s=env.now_s,
            idle=idle,
        )
        for keys in shares
    ]
    load = PhaseConnectionRunner(
        plan, phases, ContextConnection if plan.contexts else BenchConnection
    )
    async with asyncio.TaskGroup() as group:
        carrying = group.create_task(load.run())
        cpu = group.create_task(_cpu_between(start_s, end_s, env, processes))
        # Wait for the last answers, but not longer than their timeout.
        last_s = end_s + plan.timeout_s + 2 * load.sweep_s
        while env.now_s() < end_s or (load.is_busy and env.now_s() < last_s):
            await asyncio.sleep(_PROGRESS_S)
            for pid in processes.pids:
                rss_bytes_max[pid] = max(rss_bytes_max.get(pid, 0), rss_bytes(pid) or 0)
            done = min(1.0, max(env.now_s() - begin_s, 0.0) / (end_s - begin_s))
            env.progress("load", done, tally.ok)
        carrying.cancel()
    env.on_results(tally)
    return summarize(
        tally,
        duration_s=plan.duration_s,
        never_sent=pace.unsent_count() if isinstance(pace, OpenLoop) else 0,
        cpu=cpu.result(),
        rss_bytes_max=rss_bytes_max,
    )


async def _cpu_between(
    start_s: float, end_s: float, env: BenchEnvironment, processes: NodeProcesses
) -> CpuUse:
    await asyncio.sleep(start_s - env.now_s())
    nodes_before_s = cpu_s(processes.pids)
    own_before_s = env.own_cpu_s()
    await asyncio.sleep(end_s - env.now_s())
    nodes_after_s = cpu_s(processes.pids)
    own_after_s = env.own_cpu_s()
    nodes_s = None
    unknown = processes.unknown
    if nodes_before_s is None or nodes_after_s is None:
        unknown = "a node's process ended during the run"
    elif not unknown:
        nodes_s = nodes_after_s - nodes_before_s
    return CpuUse(
        node_pids=processes.pids,
        nodes_s=nodes_s,
        unknown=unknown,
        load_s=own_after_s - own_before_s,
    )
