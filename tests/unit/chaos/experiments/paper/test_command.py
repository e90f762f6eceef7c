"""The options of `dynamo chaos run paper`, and what it keeps when a section does not finish."""

import json

import pytest
from click.testing import CliRunner

from chaos.cli import main
from chaos.errors import ClusterError
from chaos.experiments.paper import run as paper
from chaos.report.paper.content import SectionReport


def invoke(*arguments):
    return CliRunner().invoke(main, [*map(str, arguments)])


@pytest.mark.parametrize(
    "words",
    [
        "paper --simulated",
        "paper --secure",
        "paper --cut drop",
        "paper --bypass n1>n2",
        "paper --node-command other",
        "paper --section 7",
        "quick --short",
        "quick --section 6.1",
    ],
)
def test_unsupported_option_is_rejected(words, tmp_path):
    result = invoke("run", *words.split(), "--out", tmp_path)
    assert result.exit_code == 2
    assert words.split()[1] in result.output
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("error", "kept"),
    [
        (ClusterError("<lost>"), ["6.1", "6.3"]),
        (KeyboardInterrupt(), ["6.1"]),
        (TypeError(), ["6.1"]),
    ],
)
def test_finished_sections_are_kept(error, kept, tmp_path, monkeypatch):
    def measure(testbed):
        if testbed.directory.name == "6.2":
            raise error
        return 1

    report = SectionReport(method="", comparisons=[], checks=[], panels=[], tables=[])
    words = ["run", "paper", "--seed", "5"]
    for number in ("6.1", "6.2", "6.3"):
        monkeypatch.setitem(
            paper.SECTIONS, number, paper.Section("", int, measure, lambda _: report)
        )
        words += ["--section", number]
    assert invoke(*words, "--out", tmp_path).exit_code == 2
    [directory] = tmp_path.iterdir()
    assert list(json.loads((directory / "paper.json").read_text())["results"]) == kept
    assert "<lost>" not in (directory / "report.html").read_text()
    assert invoke("report", directory).exit_code == 3
    assert paper.replay_arguments(directory) == words


@pytest.mark.parametrize("results", [None, {"7": {}}, {"6.1": []}, {"6.2": {}}])
def test_corrupt_results_are_reported(results, tmp_path):
    saved = {"seed": 1, "is_short": False, "facts": {}, "errors": {}, "results": results}
    (tmp_path / "paper.json").write_text(json.dumps(saved))
    result = invoke("report", tmp_path)
    assert result.exit_code == 2
    assert "paper.json" in result.output
    assert "Traceback" not in result.output
