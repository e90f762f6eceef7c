"""The lab's command line: options, replay and error messages."""

import asyncio
import os
import re
import shlex
import signal
import time
from pathlib import Path
from typing import NoReturn

import pytest
from click.testing import CliRunner, Result
from rich.console import Console

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import RunMetadata, save_run, save_trial
from chaos.cli import main
from chaos.errors import ServerMissing
from chaos.experiments.catalogue.index import ALL_CUTS, EXPERIMENTS, LESSONS
from chaos.experiments.runner import batch
from chaos.experiments.runner.batch import ExperimentBatch
from chaos.experiments.runner.real_run import RunRequest
from chaos.faults.links import Link
from tests.unit.chaos.checkers.histories import HistoryBuilder
from tests.unit.chaos.experiments.recordings import named


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[ExperimentBatch]:
    """What was to be run; nothing is, and all of it passes."""
    batches = []

    async def note(wanted: ExperimentBatch, console: Console) -> LabVerdict:
        batches.append(wanted)
        return LabVerdict.PASS

    monkeypatch.setattr(batch, "run_batch", note)
    monkeypatch.chdir(tmp_path)
    return batches


def typed(*arguments: str) -> Result:
    return CliRunner().invoke(main, arguments)


def refused(*arguments: str) -> str:
    """The sentence with which a wrong command line ends."""
    result = typed(*arguments)
    assert result.exit_code == 2, result.output
    assert isinstance(result.exception, SystemExit)
    *_, last = result.output.strip().splitlines()
    assert last.startswith("Error: ")
    return last.removeprefix("Error: ")


def orders(batches: list[ExperimentBatch]) -> list[RunRequest]:
    return [order for wanted in batches for order in wanted.runs]


def kept(directory: Path, command: str, trials: tuple[str, ...] = ()) -> str:
    """A run that was recorded with this command."""
    run = RunMetadata(
        experiment="baseline",
        seed=1,
        command=command,
        started_at="2026-11-20T17:00:00+0000",
        versions={},
        trials=trials,
    )
    save_run(directory, run)
    return str(directory)


# What is asked for


def test_run_accepts_experiment_name_or_id(asked: list[ExperimentBatch]) -> None:
    for name in ("half-split", "E1", "e1"):
        assert typed("run", name).exit_code == 0
    assert {order.experiment.name for order in orders(asked)} == {"half-split"}


def test_replay_command_omits_defaults(asked: list[ExperimentBatch]) -> None:
    typed("run", "half-split", "--seed", "3")
    assert [order.command for order in orders(asked)] == ["dynamo chaos run half-split --seed 3"]


def test_run_uses_all_cut_kinds_by_default(asked: list[ExperimentBatch]) -> None:
    typed("run", "half-split")
    typed("run", "half-split", "--cut", "stall", "--cut", "drop")
    assert [order.cuts for order in orders(asked)] == [ALL_CUTS, ("stall", "drop")]


def test_duplicate_cut_option_is_deduplicated(asked: list[ExperimentBatch]) -> None:
    typed("run", "half-split", "--seed", "3", "--cut", "stall", "--cut", "stall")
    [order] = orders(asked)
    assert order.cuts == ("stall",)
    assert order.command == "dynamo chaos run half-split --seed 3 --cut stall"


def test_experiment_set_uses_one_directory_per_experiment(asked: list[ExperimentBatch]) -> None:
    typed("run", "quick", "--seed", "5", "--out", "runs")
    [wanted] = asked
    assert wanted.directory.parent == Path("runs")
    assert wanted.directory.name.endswith("-quick")
    found = wanted.runs
    assert [order.experiment.id for order in found] == ["E0", "E1", "E6", "E10", "E12", "E19"]
    assert [order.directory.name for order in found] == [one.experiment.name for one in found]
    assert {(order.seed, order.cuts) for order in found} == {(5, ("drop",))}


def test_single_run_uses_batch_directory(asked: list[ExperimentBatch]) -> None:
    typed("run", "baseline", "--out", "runs")
    [order] = orders(asked)
    assert order.directory == asked[0].directory


def test_default_seed_is_random_and_recorded(asked: list[ExperimentBatch]) -> None:
    for _ in range(20):
        typed("run", "baseline")
    assert len({order.seed for order in orders(asked)}) > 1
    assert all(f"--seed {order.seed}" in order.command for order in orders(asked))


def test_bypass_and_node_command_options_set_wiring(asked: list[ExperimentBatch]) -> None:
    typed(
        "run", "E1", "--bypass", "n1>n2", "--bypass", "n2>n1", "--node-command", "python 'a b.py'"
    )
    [order] = orders(asked)
    assert order.wiring.bypassed == {Link("n1", "n2"), Link("n2", "n1")}
    assert order.wiring.node_command == ("python", "a b.py")
    assert "--bypass 'n1>n2'" in order.command  # a shell would write to a file


@pytest.mark.parametrize(
    ("verdict", "status"), [(LabVerdict.PASS, 0), (LabVerdict.FAIL, 1), (LabVerdict.INVALID, 3)]
)
def test_exit_status_reflects_verdict(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, verdict: LabVerdict, status: int
) -> None:
    async def end(wanted: ExperimentBatch, console: Console) -> LabVerdict:
        return verdict

    monkeypatch.setattr(batch, "run_batch", end)
    monkeypatch.setattr(batch, "rebuild_reports", lambda directory, console, details: verdict)
    assert typed("run", "baseline").exit_code == status
    assert typed("report", str(tmp_path)).exit_code == status


def test_list_shows_only_the_lessons() -> None:
    output = typed("list").output
    assert re.findall(r"^([\w-]+) +(?:yes|no) ", output, re.M) == list(LESSONS)
    assert "--all" in output


def test_all_experiments_are_listed() -> None:
    output = typed("list", "--all").output
    assert all(one.name in output and one.id in output for one in EXPERIMENTS)
    assert "quick: E0 E1" in output
    marks = dict(re.findall(r"^\w+ +([\w-]+) +(yes|no) ", output, re.M))
    assert len(marks) == len(EXPERIMENTS)
    assert list(marks)[: len(LESSONS)] == list(LESSONS)
    assert (marks["half-split"], marks["hinted-handoff"]) == ("yes", "no")


# What repeats it

CUTS = ("--cut", "drop", "--cut", "refuse")
BROKEN = ("--bypass", "n1>n2", "--bypass", "c1>n2", "--node-command", "python 'a b.py' --x \"y\"")

COMMANDS: list[tuple[str, ...]] = [("run", one.name, *CUTS, *BROKEN) for one in EXPERIMENTS]
COMMANDS += [("run", "half-split", *choices) for choices in ((), CUTS[:2], BROKEN)]
COMMANDS += [("run", "quick"), ("run", "quick", *CUTS, *BROKEN)]
COMMANDS += [
    ("matrix", *BROKEN),
    ("matrix", "--fault", "split", *CUTS),
    ("soak", "--duration-s", "25", *CUTS),
]


@pytest.mark.parametrize("arguments", COMMANDS, ids=shlex.join)
def test_replay_repeats_run(
    asked: list[ExperimentBatch], tmp_path: Path, arguments: tuple[str, ...]
) -> None:
    assert typed(*arguments).exit_code == 0
    first = orders(asked)
    for number, order in enumerate(first):
        again = typed("replay", kept(tmp_path / str(number), order.command))
        assert again.exit_code == 0, again.output
    second = orders(asked[1:])
    assert [repeated(order) for order in second] == [repeated(order) for order in first]


def test_replay_repeats_whole_experiment_set(asked, tmp_path):
    typed("run", "quick", "--secure")
    first = orders(asked)
    kept(first[0].directory, first[0].command)
    assert typed("replay", str(asked[0].directory)).exit_code == 0
    assert [*map(repeated, orders(asked[1:]))] == [*map(repeated, first)]


def test_report_rebuilds_index_of_complete_set(asked):
    typed("run", "quick")
    for order in orders(asked):
        assert not (asked[0].directory / "index.html").exists()
        kept(order.directory, order.command)
        assert typed("report", str(asked[0].directory)).exit_code == 3
        assert (order.directory / "report.html").exists()
    assert (asked[0].directory / "index.html").exists()


def repeated(order: RunRequest) -> tuple[object, ...]:
    """All of an order that a second run must have in common with the first."""
    plans = order.experiment.plan_trials(order.cuts, order.seed)
    return order.experiment.name, order.seed, plans, order.wiring, order.command


# Wrong command lines


def test_unknown_experiment_error_lists_choices(
    asked: list[ExperimentBatch],
) -> None:
    message = refused("run", "split-brain")
    assert message.startswith(
        "unknown experiment 'split-brain'; available experiments: quick baseline "
    )
    assert asked == []


@pytest.mark.parametrize("link", ["n1", "n1>", ">n2", ">", ""])
def test_malformed_link_is_rejected(asked: list[ExperimentBatch], link: str) -> None:
    assert (
        refused("run", "E0", "--bypass", link)
        == f"{link!r} is not a valid link; use the form n1>n2"
    )
    assert asked == []


def test_node_command_with_unclosed_quote_is_rejected(asked: list[ExperimentBatch]) -> None:
    message = refused("run", "E0", "--node-command", "python 'a b.py")
    assert message == 'cannot parse --node-command "python \'a b.py": No closing quotation'
    assert asked == []


@pytest.mark.parametrize(
    "wrong", [("--cut", "snip"), ("--seed", "-1"), ("--seed", "x"), ("--sneeze", "3")]
)
def test_invalid_options_are_rejected(asked: list[ExperimentBatch], wrong: tuple[str, str]) -> None:
    assert wrong[0] in refused("run", "E0", *wrong)
    assert asked == []


def nothing_to_proxy(*arguments: object, **options: object) -> NoReturn:
    pytest.fail("Toxiproxy was looked for")


def test_unknown_link_is_rejected_before_start(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(batch, "run_proxy_server", nothing_to_proxy)
    out = tmp_path / "runs"
    message = refused("run", "E0", "--bypass", "n1>n9", "--out", str(out))
    assert message == "unknown links in baseline: n1>n9"
    message = refused("run", "quick", "--bypass", "n1>n2", "--bypass", "all1>n2", "--out", str(out))
    assert message == "unknown links in half-split: all1>n2"
    assert not out.exists()


def test_unusable_output_directory_is_reported(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(batch, "run_proxy_server", nothing_to_proxy)
    file = tmp_path / "file"
    file.write_text("")
    message = refused("run", "E0", "--out", str(file / "runs"))
    assert message.startswith(f"cannot write results to {file / 'runs'}/")
    assert message.endswith("-E0: Not a directory")


def test_existing_run_directory_is_rejected(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(batch, "run_proxy_server", nothing_to_proxy)
    monkeypatch.setattr(time, "strftime", lambda form: "now")
    (tmp_path / "now-E0").mkdir()
    message = refused("run", "E0", "--out", str(tmp_path))
    assert message == f"cannot write results to {tmp_path / 'now-E0'}: File exists"


def test_missing_toxiproxy_gives_one_line_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def fail(wanted: ExperimentBatch, console: Console) -> LabVerdict:
        raise ServerMissing("there is no Toxiproxy; get one")

    monkeypatch.setattr(batch, "run_batch", fail)
    assert refused("run", "E0") == "there is no Toxiproxy; get one"


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (KeyboardInterrupt(), "interrupted before a result was available"),
        (asyncio.CancelledError(), "interrupted before a result was available"),
        (KeyError("a bug"), "internal error in the lab; please report it"),
    ],
)
def test_errors_do_not_use_verdict_exit_status(
    monkeypatch: pytest.MonkeyPatch, error: BaseException, message: str
) -> None:
    async def fail(wanted: ExperimentBatch, console: Console) -> LabVerdict:
        raise error

    monkeypatch.setattr(batch, "run_batch", fail)
    assert refused("run", "E0") == message


def test_sigterm_cleans_up_run(monkeypatch: pytest.MonkeyPatch) -> None:
    done = []

    async def last(wanted: ExperimentBatch, console: Console) -> LabVerdict:
        os.kill(os.getpid(), signal.SIGTERM)
        try:
            await asyncio.sleep(60)
        finally:
            done.append("put away")
        return LabVerdict.PASS

    monkeypatch.setattr(batch, "run_batch", last)
    assert refused("run", "E0") == "interrupted before a result was available"
    assert done == ["put away"]


@pytest.mark.parametrize("command", ["report", "replay"])
def test_directory_without_recording_is_rejected(command: str, tmp_path: Path) -> None:
    message = refused(command, str(tmp_path))
    assert message == f"cannot read {tmp_path / 'run.json'}: No such file or directory"
    (tmp_path / "run.json").write_text("{}")
    assert "is not a valid lab recording" in refused(command, str(tmp_path))
    assert "does not exist" in refused(command, str(tmp_path / "nowhere"))


def test_report_without_trials_is_invalid(tmp_path: Path) -> None:
    assert typed("report", kept(tmp_path, "python -m chaos run baseline")).exit_code == 3


def test_report_rejects_recording_with_missing_trial(tmp_path: Path) -> None:
    history = HistoryBuilder()
    history.ends(history.write("x"))
    for name in ("mesh", "direct"):
        save_trial(tmp_path, named(history.trial(), name))
    kept(tmp_path, "python -m chaos run baseline", trials=("mesh",))
    message = refused("report", str(tmp_path))
    assert (
        message
        == f"{tmp_path} does not match the current recording format of baseline: KeyError('direct')"
    )


@pytest.mark.parametrize("command", ["", "make coffee", "python -m chaos run 'half"])
def test_replay_rejects_unrecognized_command(
    asked: list[ExperimentBatch], tmp_path: Path, command: str
) -> None:
    message = refused("replay", kept(tmp_path, command))
    assert (
        message == f"cannot determine which experiment produced {tmp_path}:"
        f" unrecognized command {command!r}"
    )
    assert asked == []


def test_replay_rejects_unknown_experiment(asked: list[ExperimentBatch], tmp_path: Path) -> None:
    message = refused("replay", kept(tmp_path, "python -m chaos run gone --seed 1"))
    assert message.startswith("unknown experiment 'gone'")
    assert asked == []
