"""Runs an experiment on real processes: starts a cluster for each trial, and records it."""

import asyncio
import os
import platform
import shutil
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from dataclasses import dataclass
from functools import partial
from importlib import metadata
from itertools import islice
from pathlib import Path
from random import Random
from typing import Final, Protocol, cast

from msgspec.structs import replace

from chaos.checkers.recordings.modes import Conflicts
from chaos.checkers.recordings.recording import (
    Recording,
    ReplicaState,
    RunMetadata,
    SelfTestResult,
    StoreKind,
    Trial,
    TrialMetadata,
    save_run,
    save_trial,
)
from chaos.checkers.support.blind_spots import is_too_busy
from chaos.clusters.local.packages import require_packages
from chaos.clusters.local.waiting import wait_until
from chaos.clusters.proxies.probes import run_probes
from chaos.clusters.proxies.toxiproxy.api import ToxiproxyClient, first_error_task_group
from chaos.clusters.real import logs
from chaos.errors import ClusterError, LabError, MeshError, NodeLost, SlowStart
from chaos.experiments.experiment import Experiment
from chaos.experiments.runner.heap import freeze_heap
from chaos.experiments.trial import self_checks
from chaos.experiments.trial.context import TrialContext
from chaos.experiments.trial.deployments.deployment import ClusterOverrides, Deployment
from chaos.experiments.trial.deployments.dynamo_nodes import CLUSTER, NODE
from chaos.experiments.trial.deployments.startup import DEPLOYMENTS, run_deployment
from chaos.experiments.trial.plan import TrialPlan
from chaos.experiments.trial.sampling import Sampler
from chaos.faults.links import Link
from chaos.workloads.clients.lab_client import LabClient, TrialRequests
from dynamo.core.reports.wording import pluralize
from dynamo.local.cluster_directory import remove_secrets
from dynamo.system.processes import count_available_cores
from dynamo.version import VERSION

_LAST_LOOK_S_MAX: Final = 15.0
_UNTESTED: Final = "the links"
_PROBLEMS_MAX: Final = 20

OpenedStore = tuple[Deployment, tuple[SelfTestResult, ...]]
"""A running store, and the results of the probes that check that fault injection works."""

StoreOpener = Callable[
    [TrialPlan, Path, Callable[[], float]], AbstractAsyncContextManager[OpenedStore]
]
"""Starts the store for a trial plan, given a directory for its files and the trial's clock."""


class ProgressListener(Protocol):
    """Receives the progress of a run, to show it to the user."""

    def begin(self, plan: TrialPlan) -> None:
        """Report that a trial begins."""

    def print_line(self, text: str) -> None:
        """Report the current activity."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RunRequest:
    """A run to perform.

    Attributes:
        seed: seeds all of the lab's random choices. Timing varies, so runs with the same seed
            differ slightly.
        cuts: the allowed ways to cut links.
        command: the shell command that repeats the run.
        directory: the directory for the recording, which must be empty or missing.
        wiring: the run's overrides for its clusters.
    """

    experiment: Experiment
    seed: int
    cuts: tuple[str, ...]
    command: str
    directory: Path
    wiring: ClusterOverrides

    def plans(self) -> tuple[TrialPlan, ...]:
        return self.experiment.plan_trials(self.cuts, self.seed)

    def require_client_packages(self) -> None:
        """Raise `SettingError` if the run has Redis clients, and redis-py is not installed."""
        if any(mode.conflicts is Conflicts.REDIS for plan in self.plans() for mode in plan.modes):
            require_packages(self.experiment.name, "redis")


async def run(
    order: RunRequest,
    api: ToxiproxyClient,
    version: str,
    progress: ProgressListener,
    *,
    spoiled: Callable[[Trial], str],
) -> Recording:
    """Perform all trials of an experiment and save the recording.

    `api` is the client of the proxy server. `version` is Toxiproxy's, or "" for the relay. If
    `spoiled` returns a reason for a trial, the trial is repeated once.

    Raises:
        LabError: the lab could not do its work; finished trials are kept.
    """
    head = save_run_metadata(order, {"toxiproxy-server": version or "none (built-in relay)"})
    trials = []
    opener = partial(_opened, api, order.wiring)
    cores = count_available_cores()
    for full_plan in order.plans():
        plan = full_plan.fit_to_cores(cores)
        progress.begin(plan)
        if plan is not full_plan:
            progress.print_line(f"reducing the load to fit {pluralize(cores, 'CPU core')}")
        trial = await _perform_on_this_machine(order, plan, opener, progress)
        if reason := spoiled(trial):
            progress.print_line(f"repeating the trial: {reason}")
            shutil.rmtree(order.directory / plan.name)
            trial = await _perform_on_this_machine(order, plan, opener, progress)
            trial = replace(trial, head=replace(trial.head, repeated=reason))
        save_trial(order.directory, trial)
        trials.append(trial)
    return Recording(run=head, trials=tuple(trials))


async def _perform_on_this_machine(
    order: RunRequest, plan: TrialPlan, opener: StoreOpener, progress: ProgressListener
) -> Trial:
    """Perform a trial, with less load if the machine is busy, and record how busy it was."""
    share = plan.busy_load_share if is_too_busy(*read_machine_load()) else 1.0
    if share < 1:
        progress.print_line(f"reducing the load to {share:.0%}, because the machine is busy")
        plan = plan.scale_load(share)
    with freeze_heap():
        trial = await perform_trial(order, plan, opener, progress)
    load_average, cores = read_machine_load()
    head = replace(trial.head, load_average=load_average, cores=cores, load_share=share)
    return replace(trial, head=head)


def read_machine_load() -> tuple[float, int]:
    """The load average, and the cores of the whole machine, even in a container with fewer."""
    with suppress(AttributeError, OSError):  # Windows has no load average
        return os.getloadavg()[0], os.cpu_count() or 1
    return 0.0, 1


def save_run_metadata(
    order: RunRequest, versions: Mapping[str, str], *, simulated: bool = False
) -> RunMetadata:
    """Save the run's metadata before any trial, so that an interrupted run can be identified."""
    head = RunMetadata(
        experiment=order.experiment.name,
        seed=order.seed,
        command=order.command,
        started_at=time.strftime("%Y-%m-%dT%H:%M:%S%z"),
        versions={**_versions(), **versions},
        trials=tuple(plan.name for plan in order.plans()),
        simulated=simulated,
    )
    save_run(order.directory, head)
    return head


@asynccontextmanager
async def _opened(
    api: ToxiproxyClient,
    wiring: ClusterOverrides,
    plan: TrialPlan,
    directory: Path,
    clock_s: Callable[[], float],
) -> AsyncIterator[OpenedStore]:
    deployment = DEPLOYMENTS[plan.store](plan, directory, clock_s, api, wiring)
    async with AsyncExitStack() as stack:
        async with first_error_task_group() as group:
            probing = group.create_task(_self_test(api))
            await stack.enter_async_context(run_deployment(deployment))
        probes = probing.result()
        if probes[0].name == _UNTESTED:  # the starting nodes may have used all the CPU time
            probes = await _self_test(api)
        yield deployment, probes


async def _self_test(api: ToxiproxyClient) -> tuple[SelfTestResult, ...]:
    """Probe the proxies. If that is impossible, the trial is still recorded, but is INVALID."""
    try:
        return await run_probes(api)
    except MeshError as error:
        advice = "stop other programs or add --simulated, and check with `dynamo chaos doctor`"
        return (SelfTestResult(name=_UNTESTED, passed=False, description=f"{error}; {advice}"),)


async def perform_trial(
    order: RunRequest, plan: TrialPlan, opener: StoreOpener, progress: ProgressListener
) -> Trial:
    """Perform one trial on the store that `opener` starts, and return what was recorded.

    If a step times out or is rejected, the trial is recorded with a `lab_error`. The remaining
    evidence is still collected, so that a crash or a safety violation is not overlooked.
    """
    loop = asyncio.get_running_loop()
    started_s = loop.time()

    def clock_s() -> float:
        return loop.time() - started_s

    directory = order.directory / plan.name / "nodes"
    directory.parent.mkdir(parents=True, exist_ok=True)
    progress.print_line("starting the nodes")
    head = TrialMetadata(
        name=plan.name,
        title=plan.title,
        duration_s=0.0,
        nodes=plan.nodes,
        modes=plan.modes,
        store=plan.store,
        cut=plan.cut,
        sides=plan.sides,
        convergence_s_max=plan.convergence_s_max,
        settings=_settings(plan),
    )
    lab_errors: list[str] = []
    async with AsyncExitStack() as stack:
        try:
            deployment, probes = await stack.enter_async_context(opener(plan, directory, clock_s))
        except SlowStart as error:
            problems = tuple(_problems(directory))
            return Trial(
                head=replace(head, duration_s=clock_s(), lab_error=str(error), problems=problems)
            )
        progress.print_line("cutting all links to check for leaks")
        heartbeat_s = float(cast("float", {**NODE, **plan.node}["heartbeat_interval_s"]))
        if deployment.nodes and not plan.direct:
            with _collect_lab_error(lab_errors):
                probes = (*probes, await self_checks.probe_for_leaks(deployment, heartbeat_s))
        history = TrialRequests(clock_s)
        scheme = "https" if order.wiring.secure else "http"
        clients = {
            client.name: await stack.enter_async_context(
                LabClient(
                    client.name,
                    client.side,
                    {
                        node: f"{scheme}://{deployment.address_of(Link(client.name, node))}"
                        for node in client.nodes
                    },
                    history,
                    timeout_s=plan.client_timeout_s,
                    login=deployment.login,
                    redis=deployment.redis_servers(client),
                )
            )
            for client in plan.clients
        }
        sampler = Sampler(deployment, clock_s)
        stage = TrialContext(
            plan,
            deployment,
            sampler=sampler,
            history=history,
            clients=clients,
            rng=Random(f"{order.seed} {plan.name}"),
            clock_s=clock_s,
            say=progress.print_line,
        )
        async with sampler.run_in_background(), stage.recovery.run_in_background():
            cut_short = ""
            if not lab_errors:
                with _collect_lab_error(lab_errors):
                    cut_short = await _performed(order.experiment, stage, probes)
            died = await _died(stage)
            if stage.serving_nodes == stage.members:
                await stage.wait_until_converged()
                await stage.wait_until_recovered()
            else:
                stage.record_event("quiet")
        with _collect_lab_error(lab_errors):
            await _last_look(sampler, stage.serving_nodes)
        progress.print_line("reading the final state of every replica")
        final: tuple[ReplicaState, ...] = ()
        with _collect_lab_error(lab_errors):
            final = await stage.dump_replicas()
        progress.print_line("reading every key")
        last_reads = await stage.read_all_objects(stage.plan.client_timeout_s)
    return Trial(
        head=replace(
            head,
            duration_s=clock_s(),
            marks=tuple(stage.events),
            faults=tuple(stage.faults),
            placements=tuple(stage.placements.values()),
            probes=probes,
            converged_after_s=stage.converged_after_s(),
            recoveries=tuple(stage.recovery.recoveries),
            cut_short=cut_short,
            lab_error="; ".join(lab_errors),
            problems=(*died, *_problems(directory, stage.expected_errors)),
            hints=sampler.sum_hint_counters(),
            figures={**stage.figures, **stage.cluster.counts},
        ),
        operations=history.operations(),
        samples=tuple(sampler.samples),
        final=final,
        last_reads=last_reads,
        lists=tuple(history.lists),
        copies=tuple(stage.copies),
    )


@contextmanager
def _collect_lab_error(errors: list[str]) -> Iterator[None]:
    try:
        yield
    except (ClusterError, MeshError) as error:
        errors.append(str(error))


def _settings(plan: TrialPlan) -> dict[str, object]:
    """The nodes' settings, without the bucket types."""
    usual = {} if plan.store is StoreKind.REDIS else {**CLUSTER, **NODE}
    told = {**usual, **plan.cluster, **plan.node, **plan.own}
    return {name: value for name, value in told.items() if name != "bucket_types"}


async def _performed(
    experiment: Experiment, stage: TrialContext, probes: Sequence[SelfTestResult]
) -> str:
    """Perform a trial, and return why it was cut short; "" if it was not.

    An error is returned and not raised if a node died or did not start (the store's failure), or if
    a self-test of the fault injection failed (the lab's), so that the trial is still recorded.

    Raises:
        LabError: the trial failed for another reason.
    """
    state_of = stage.cluster.state_of
    try:
        await experiment.run_trial(stage)
    except LabError as error:
        is_lost = any(state_of(node) in ("died", "starting") for node in stage.deployment.nodes)
        if not (is_lost or isinstance(error, NodeLost)) and all(probe.passed for probe in probes):
            raise
        stage.say(f"aborted: {error}")
        return str(error)
    for name in stage.members:
        if state_of(name) not in ("serving", "died"):
            raise ClusterError(f"{name} is unexpectedly {state_of(name)} at the end of the trial")
    return ""


async def _died(stage: TrialContext) -> list[str]:
    """Describe the nodes that exited unexpectedly, and restart them so their data can be read."""
    cluster = stage.cluster
    died = {n: cluster.describe_exit(n) for n in cluster.nodes if cluster.state_of(n) == "died"}
    if died:
        stage.say("; ".join(died.values()))
        with suppress(ClusterError):  # then the report says that their data is unknown
            await cluster.apply_faults(also=died)
    return list(died.values())


async def _last_look(sampler: Sampler, serving: Sequence[str]) -> None:
    """Sample until all serving nodes respond, because the hint totals come from the last sample.

    Raises:
        ClusterError: a node did not respond.
    """

    async def shows_all() -> bool:
        await sampler.take_sample()
        return sampler.samples[-1].nodes.keys() >= set(serving)

    if not await wait_until(shows_all, within_s=_LAST_LOOK_S_MAX):
        raise ClusterError(f"timed out after {_LAST_LOOK_S_MAX:g} s waiting for node metrics")


def _problems(nodes: Path, expected: Collection[str] = ()) -> list[str]:
    """The unexpected errors in the nodes' logs. Also removes the nodes' data and secrets."""
    found: list[str] = []
    remove_secrets(nodes)
    for node in sorted({log.parent for log in nodes.rglob("log")}):
        for log in sorted(node.glob("log*")):
            few = islice(logs.error_lines(log, expected), _PROBLEMS_MAX - len(found))
            found += [f"{node.name}: {line}" for line in few]
        shutil.rmtree(node / "data", ignore_errors=True)
    return found


def _versions() -> dict[str, str]:
    return {
        "dynamo": VERSION,
        **{name: metadata.version(name) for name in ("aiohttp", "lmdb", "toxiproxy-python")},
        "python": platform.python_version(),
        "system": platform.platform(),
    }
