"""The runner's log scan, and its handling of crashed or stopped nodes."""

import itertools
import json
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from pathlib import Path
from typing import cast

import pytest

from chaos.checkers.recordings.recording import (
    KeyPlacement,
    SelfTestResult,
    Trial,
    load_recording,
    read_run,
)
from chaos.clusters.local import waiting
from chaos.clusters.proxies.toxiproxy.api import ToxiproxyClient
from chaos.errors import ClusterError, MeshError, RecordingError
from chaos.experiments.catalogue.baseline import Baseline
from chaos.experiments.runner import real_run
from chaos.experiments.runner.real_run import (
    RunRequest,
    _died,
    _last_look,
    _performed,
    _problems,
)
from chaos.experiments.trial.context import TrialContext
from chaos.experiments.trial.deployments.deployment import ClusterOverrides
from tests.unit.chaos.stand_ins import NAMES, Cluster, Eyes, Silent


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    for node in ("n1", "n2"):
        (tmp_path / node / "data").mkdir(parents=True)
        (tmp_path / node / "log").write_text("")
    return tmp_path


def logged(directory: Path, node: str, *lines: object, log: str = "log") -> None:
    texts = [line if isinstance(line, str) else json.dumps(line) for line in lines]
    (directory / node / log).write_text("".join(f"{text}\n" for text in texts))


def test_routine_log_lines_are_ignored(directory: Path) -> None:
    usual = {"level": "info", "message": "serving"}
    warning = {"level": "warning", "message": "an error of a peer"}
    logged(
        directory, "n1", usual, warning, "", "[]", "3", "no JSON at all: error", '{"level": null}'
    )
    assert _problems(directory) == []


def test_expected_error_is_ignored_unless_uncaught(directory):
    logged(directory, "n1", {"level": "error", "reason": "no room"}, "Traceback: no room")
    assert _problems(directory, ["no room"]) == ["n1: Traceback: no room"]


@pytest.mark.parametrize("level", ["error", "ERROR", "critical"])
def test_logged_error_is_reported(directory: Path, level: str) -> None:
    line = {"level": level, "message": "the store is gone"}
    logged(directory, "n2", {"level": "info"}, line)
    assert _problems(directory) == [f"n2: {json.dumps(line)}"]


@pytest.mark.parametrize(
    "line",
    [
        "Traceback (most recent call last):",
        "Task exception was never retrieved",
        "RuntimeWarning: coroutine 'f' was never awaited",
        '{"level": "info", "message": "Future exception was never retrieved"}',
    ],
)
def test_uncaught_exception_is_reported_in_any_format(directory: Path, line: str) -> None:
    logged(directory, "n1", line)
    assert _problems(directory) == [f"n1: {line}"]


def test_rotated_logs_are_scanned(directory: Path) -> None:
    logged(directory, "n1", "Traceback: newer")
    logged(directory, "n1", "Traceback: older", log="log.1")
    assert _problems(directory) == ["n1: Traceback: newer", "n1: Traceback: older"]


def test_reported_log_lines_are_limited_and_truncated(directory: Path) -> None:
    logged(directory, "n1", *(["Traceback " + "x" * 10_000] * 100))
    found = _problems(directory)
    assert len(found) == 20
    assert {len(line) for line in found} == {len("n1: ") + 500}


def test_log_with_invalid_utf8_is_scanned(directory: Path) -> None:
    (directory / "n1" / "log").write_bytes(b"\xff\xfe\nTraceback \xff\n")
    assert _problems(directory) == ["n1: Traceback \ufffd"]


def test_node_data_is_removed_and_logs_are_kept(directory: Path) -> None:
    (directory / "n1" / "data" / "data.mdb").write_bytes(b"much")
    _problems(directory)
    assert not (directory / "n1" / "data").exists()
    assert (directory / "n1" / "log").exists()


# Who ends by himself


class Script(Baseline):
    """An experiment that calls the given function instead of running a trial script."""

    def __init__(self, do: Callable[[], None]) -> None:
        self._do = do

    async def run_trial(self, stage: TrialContext) -> None:
        self._do()


WORKS = SelfTestResult(name="refuse", passed=True, description="as expected")


def nothing() -> None:
    """Leave all as it is."""


async def test_healthy_nodes_are_not_reported_as_dead() -> None:
    stage = Cluster().stage()
    assert await _performed(Script(nothing), stage, ()) == ""
    assert await _died(stage) == []
    assert stage.events == []


async def test_crashed_node_is_reported_and_restarted() -> None:
    cluster = Cluster()

    def die() -> None:
        cluster.nodes["n2"].state = "died"

    stage = cluster.stage()
    assert await _performed(Script(die), stage, ()) == ""
    died = await _died(stage)
    assert died == ["n2 exited unexpectedly with status 3; last log line: Error: no such disk"]
    assert cluster.done == ["n2 started"]
    assert stage.serving_nodes == NAMES


@pytest.mark.parametrize(("level", "is_quoted"), [("info", False), ("error", True)])
async def test_routine_log_line_is_not_quoted_as_exit_cause(level, is_quoted):
    cluster = Cluster()
    cluster.nodes["n2"].state = "died"
    cluster.nodes["n2"].last_line = json.dumps({"level": level, "message": "slow request"})
    [problem] = await _died(cluster.stage())
    assert ("slow request" in problem) == is_quoted


async def test_node_that_is_still_starting_aborts_trial_but_is_not_reported_dead():
    cluster = Cluster()
    cluster.nodes["n2"].state = "starting"
    stage = cluster.stage()
    assert await _performed(Script(fail), stage, (WORKS,))
    assert await _died(stage) == []


async def test_node_that_cannot_restart_is_omitted_from_dump() -> None:
    cluster = Cluster()

    def die() -> None:
        cluster.nodes["n2"].state = "died"
        cluster.nodes["n2"].comes_back = False

    stage = cluster.stage()
    assert await _performed(Script(die), stage, ()) == ""
    assert len(await _died(stage)) == 1
    stage.placements["siblings", "b", "k"] = KeyPlacement(
        bucket="b", key="k", primaries=NAMES, stand_ins=()
    )
    assert {state.node for state in await stage.dump_replicas()} == {"n1", "n3"}


async def test_script_error_after_node_crash_is_recorded() -> None:
    cluster = Cluster()

    def die() -> None:
        cluster.nodes["n2"].state = "died"
        raise ClusterError("the nodes do not know whom they reach")

    reason = await _performed(Script(die), cluster.stage(), (WORKS,))
    assert reason == "the nodes do not know whom they reach"
    assert cluster.progress == [f"aborted: {reason}"]


def fail() -> None:
    raise ClusterError("the cluster does not take it")


async def test_script_error_after_failed_probe_is_recorded() -> None:
    """Who reaches another past the mesh never takes it for down, and scripts wait for that."""
    leaks = SelfTestResult(name="leak test", passed=False, description="n2 heard 7 requests")
    reason = await _performed(Script(fail), Cluster().stage(), (WORKS, leaks))
    assert reason == "the cluster does not take it"


async def test_script_error_on_healthy_cluster_is_raised() -> None:
    with pytest.raises(ClusterError, match="does not take it"):
        await _performed(Script(fail), Cluster().stage(), (WORKS,))


async def test_script_leaving_node_stopped_raises() -> None:
    cluster = Cluster()

    def stop() -> None:
        cluster.nodes["n2"].state = "stopped"

    with pytest.raises(ClusterError, match="n2 is unexpectedly stopped at the end"):
        await _performed(Script(stop), cluster.stage(), ())


# The end of a trial, and of a run


async def test_final_sample_waits_for_all_serving_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiting, "_POLL_S", 0.0)
    cluster = Cluster()
    figures = cluster.observer.seen.pop("n2")
    looks = itertools.count(1)

    async def look(nodes: Iterable[str]) -> dict[str, dict[str, float]]:
        if next(looks) == 3:
            cluster.observer.seen["n2"] = figures
        return await Eyes.read_stats(cluster.observer, nodes)

    monkeypatch.setattr(cluster.observer, "read_stats", look)
    await _last_look(cluster.sampler, NAMES)
    assert [set(sample.nodes) for sample in cluster.sampler.samples] == [
        {"n1", "n3"},
        {"n1", "n3"},
        {"n1", "n2", "n3"},
    ]


async def test_final_sample_raises_if_node_has_no_metrics(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(real_run, "_LAST_LOOK_S_MAX", 0.01)
    cluster = Cluster()
    del cluster.observer.seen["n2"]
    with pytest.raises(ClusterError, match="waiting for node metrics"):
        await _last_look(cluster.sampler, NAMES)


async def test_interrupted_run_keeps_command_but_cannot_be_loaded(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async def fail(*_: object) -> Trial:
        raise ClusterError("no cluster")

    monkeypatch.setattr(real_run, "perform_trial", fail)
    order = RunRequest(
        experiment=Baseline(),
        seed=7,
        cuts=(),
        command="python -m chaos run baseline --seed 7",
        directory=tmp_path,
        wiring=ClusterOverrides(),
    )
    with pytest.raises(ClusterError, match="no cluster"):
        await real_run.run(
            order, cast("ToxiproxyClient", None), "2.12.0", Silent(), spoiled=lambda trial: ""
        )
    assert read_run(tmp_path).command == order.command
    with pytest.raises(RecordingError, match="cannot read"):
        load_recording(tmp_path)


@pytest.mark.parametrize("timeouts", [1, 2])
async def test_self_test_that_times_out_is_repeated_and_then_recorded(
    timeouts, monkeypatch, tmp_path
):
    attempts = itertools.count(1)

    async def run_probes(api):
        if next(attempts) <= timeouts:
            raise MeshError("link self-test could not run: timed out")
        return (SelfTestResult(name="drop", passed=True, description=""),)

    [plan, *_] = Baseline().plan_trials(["drop"], 1)
    monkeypatch.setattr(real_run, "run_probes", run_probes)
    monkeypatch.setattr(real_run, "DEPLOYMENTS", {plan.store: lambda *_: None})
    monkeypatch.setattr(real_run, "run_deployment", nullcontext)
    async with real_run._opened(None, ClusterOverrides(), plan, tmp_path, float) as (_, [probe]):
        assert probe.passed == (timeouts == 1)
        assert probe.passed or "--simulated" in probe.description
