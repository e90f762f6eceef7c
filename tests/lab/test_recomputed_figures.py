"""Every figure in the reports of `cap` and `bank` follows from the recorded requests.

The calculations here follow the manual's definitions, and share no code with the report. Besides
`history.jsonl`, they need the fault's times and the keys' placements from `take.json`, and each
key's final value from `reads.jsonl`.
"""

import json
import math
import re
import subprocess
import sys
from collections import Counter
from functools import cache
from types import SimpleNamespace

import pytest

from chaos.experiments.trial.plan import NODES, PARTITIONS
from tests.unit.core.rebalancing.clusters import initial_placement

SIDES = ("majority", "minority")
_WITHOUT_CHARTS = "import sys; sys.modules['matplotlib'] = None; from chaos.cli import main; main()"
_ABSENT = dict.fromkeys(("status", "written", "based_on", "shown", "note"))


class Run:
    """The files of a simulated run, and its requests by period."""

    def __init__(self, name, directory):
        arguments = ["run", name, "--simulated", "--seed=1", f"--out={directory}"]
        output = subprocess.check_output([sys.executable, "-c", _WITHOUT_CHARTS, *arguments])
        [path] = directory.glob("*/summary.json")
        self.result = json.loads(path.read_text())
        self.summary = self.result["summary"]
        self.terminal = " ".join(output.decode().replace("*", "").split())
        self.html = path.with_name("report.html").read_text()
        self.page = " ".join(re.sub(r"<[^>]+>", " ", self.html).split())
        self.trial = json.loads((path.parent / "partition/take.json").read_text())
        self.history = read_requests(path.parent / "partition/history.jsonl")
        self.final_reads = read_requests(path.parent / "partition/reads.jsonl")
        self.modes = [mode["title"] for mode in self.trial["modes"]]

        [fault] = self.trial["faults"]
        self.cut_s = fault["began"]["until_s"]
        self.healed_s = fault["ended"]["until_s"]
        healing_s = fault["ended"]["from_s"]
        load = [op for op in self.history if op.note != "preload"]
        outlasting = [op for op in load if served(op) and op.invoked_s < healing_s <= op.returned_s]
        self.until_s = min([healing_s - 0.3, *(op.invoked_s for op in outlasting)])
        self.before = [op for op in load if op.returned_s < fault["began"]["from_s"]]
        self.since_cut = [op for op in load if op not in self.before]
        self.during = [op for op in load if self.cut_s <= op.invoked_s < self.until_s]
        self.after = [op for op in load if op.invoked_s >= self.healed_s]

    def assert_shown(self, *cells):
        text = " ".join(cells)
        assert text in self.terminal
        assert text in self.page

    def count_primaries(self, mode, side):
        """For each of a mode's keys, its primaries on a side."""
        [bucket] = {op.bucket for op in select(self.history, mode)}
        nodes = set(self.trial["sides"][side])
        placements = (each for each in self.trial["placements"] if each["bucket"] == bucket)
        return [len(nodes & set(placement["primaries"])) for placement in placements]


def read_requests(path):
    lines = path.read_text().splitlines()
    return [SimpleNamespace(**_ABSENT | json.loads(line)) for line in lines]


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    return cache(lambda name: Run(name, tmp_path_factory.mktemp(name)))


@pytest.fixture(autouse=True)
def _wide_terminal(monkeypatch):
    monkeypatch.setenv("COLUMNS", "120")


def served(op):
    return op.outcome == "ok" or op.status == 412


def select(requests, mode, side=None, action=None):
    own = [op for op in requests if op.mode == mode]
    return [op for op in own if side in (None, op.side) and action in (None, op.action)]


def count(flags):
    flags = list(flags)
    return f"{sum(flags)}/{len(flags)}" if flags else "-"


def count_failed(requests):
    return count(not served(op) for op in requests)


def share_failed(requests):
    return sum(not served(op) for op in requests) / len(requests)


class Versions:
    """Which writes a value replaced, according to the contexts that the writers sent."""

    def __init__(self, run):
        self.run = run
        self.by_index = {op.index: op for op in run.history}
        self.writers = {(op.bucket, op.written): op for op in run.history if op.written}

    def included_in(self, response):
        """The indexes of the writes that a response showed, or that its values replaced."""
        found = set()
        for value in response.shown or ():
            write = self.writers[response.bucket, value]
            found.add(write.index)
            if write.based_on is not None:
                found |= self.included_in(self.by_index[write.based_on])
        return found

    def is_stale(self, read):
        acknowledged = [
            write
            for write in select(self.run.history, read.mode, action="put")
            if write.key == read.key and write.outcome == "ok" and write.returned_s < read.invoked_s
        ]
        if "last write wins" not in read.mode:
            return not {write.index for write in acknowledged} <= self.included_in(read)
        shown_s = max((self.writers[read.bucket, v].returned_s for v in read.shown), default=0)
        return any(write.invoked_s > shown_s for write in acknowledged)

    def count_stale(self, requests):
        return count(map(self.is_stale, successful_reads(requests)))

    def is_lost(self, write):
        [final] = (op for op in select(self.run.final_reads, write.mode) if op.key == write.key)
        return write.index not in self.included_in(final)

    def find_losses(self, mode, side=None):
        writes = select(self.run.history, mode, side, "put")
        return [self.is_lost(write) for write in writes if write.outcome == "ok"]


def successful_reads(requests):
    return [op for op in requests if op.action == "get" and op.outcome == "ok"]


def test_cap_table(runs):
    run = runs("cap")
    versions = Versions(run)
    rows = []
    for mode in run.modes:
        most = max(len(op.shown or ()) for op in select(run.history + run.final_reads, mode))
        [recovery] = (each for each in run.trial["recoveries"] if each["mode"] == mode)
        for side in SIDES:
            periods = [select(period, mode, side) for period in (run.during, run.after)]
            reads = successful_reads(select(run.since_cut, mode, side))
            row = [mode, side, *map(count_failed, periods), *map(versions.count_stale, periods)]
            row.append(count(versions.find_losses(mode, side)))
            row += [count(len(read.shown) > 1 for read in reads), str(most)]
            row.append(f"{recovery['until_s'] - recovery['healed_s']:.1f} s")
            run.assert_shown(*row)
            rows.append(row)
    assert run.summary["tables"][0]["rows"] == rows


def test_cap_sentences(runs):
    run = runs("cap")
    versions = Versions(run)
    sloppy = [op for op in run.during if "sloppy" in op.mode]
    strict = [op for op in run.during if "sloppy" not in op.mode]
    assert all(map(served, sloppy))
    assert not any(map(versions.is_stale, successful_reads(strict)))
    assert not any(versions.find_losses(run.modes[0]))
    measured = []
    predicted = []
    for side in SIDES:
        own = [op for op in strict if op.side == side]
        lacking = [primaries < 2 for primaries in run.count_primaries(run.modes[1], side)]
        share = sum(lacking) / len(lacking)
        assert share_failed(own) == pytest.approx(share, abs=0.04)
        measured += [f"{share_failed(own):.0%}", count_failed(own)]
        predicted += [f"{share:.0%}", count(lacking)]
    lost = sum(versions.find_losses(run.modes[-1]))
    assert figures_in(run.summary["conclusion"]) == [
        *(str(len(sloppy)), versions.count_stale(sloppy)),
        *(*measured, *predicted, str(lost)),
    ]
    edges = [op for op in run.since_cut if op not in run.during and op not in run.after]
    [quiet_s] = (mark["at_s"] for mark in run.trial["marks"] if mark["name"] == "quiet")
    periods = run.summary["tables"][0]["periods"]
    assert figures_in(periods) == [
        *(f"{run.until_s - run.cut_s:.1f}", f"{quiet_s - run.healed_s:.1f}"),
        *(count_failed(edges), versions.count_stale(edges)),
    ]
    rejected = sum(op.status == 412 for op in run.history)
    notes = " ".join(run.summary["notes"])
    assert figures_in(notes) == ([str(rejected), "412"] if rejected else [])
    run.assert_shown(run.summary["conclusion"])
    run.assert_shown(periods, notes)


def test_cap_details(runs):
    run = runs("cap")
    versions = Versions(run)
    findings = run.result["findings"]
    [table] = findings["tables"]
    for record in table["records"]:
        stale = list(map(versions.is_stale, successful_reads(select(run.history, record["mode"]))))
        assert record["reads"] == len(stale)
        assert record["stale_percent"] == pytest.approx(100 * sum(stale) / len(stale))
    assert len(findings["availability"]) == 16
    for cell in findings["availability"]:
        action = {"read": "get", "write": "put"}[cell["action"]]
        own = select(run.during, cell["mode"], cell["side"], action)
        assert cell["requests_whole_fault"] == len(own)
        assert cell["measured_whole_fault"] == pytest.approx(100 - 100 * share_failed(own))


def figures_in(text):
    return re.findall(r"(?<![\w.])\d+(?:[./]\d+|%)?", text)


def total_of(audit):
    return sum(int(balance.partition("=")[2]) for balance in audit.shown)


def test_bank_table(runs):
    run = runs("bank")
    rows = []
    for mode, needed, placements in zip(run.modes, (1, 2, 2), (2, 2, 1), strict=True):
        audits = successful_reads(select(run.after, mode))
        total = total_of(max(audits, key=lambda audit: audit.index))
        money = f"{total} created" if total > 0 else f"{-total} lost"
        for side in SIDES:
            transfers = select(run.during, mode, side, "put")
            primaries = run.count_primaries(mode, side)
            usable = sum(reachable >= needed for reachable in primaries) / len(primaries)
            predicted = 1 - usable**placements
            assert share_failed(transfers) == pytest.approx(predicted, abs=2 / len(transfers))
            failed = f"{share_failed(transfers):.0%} ({count_failed(transfers)})"
            rows.append([mode, side, failed, f"{predicted:.0%}", money if total else "unchanged"])
            run.assert_shown(*rows[-1])
    assert run.summary["tables"][0]["rows"] == rows
    assert [row[-1] == "unchanged" for row in rows[::2]] == [False, True, True]


def test_bank_sentences(runs):
    run = runs("bank")
    independent, *atomic = run.modes
    groups = [select(run.after, independent), select(run.before, independent)]
    groups += [select(run.history, mode) for mode in atomic]
    wrong = [count(total_of(audit) != 0 for audit in successful_reads(group)) for group in groups]
    failed_audits = sum(op.action == "get" and op.outcome != "ok" for op in run.history)
    assert figures_in(run.summary["conclusion"]) == [*wrong, str(failed_audits)]
    unknown = sum(op.action == "put" and op.outcome == "info" for op in run.during)
    periods = run.summary["tables"][0]["periods"]
    duration = f"{run.until_s - run.cut_s:.1f}"
    assert figures_in(periods) == ([duration, str(unknown)] if unknown else [duration])
    run.assert_shown(run.summary["conclusion"])
    run.assert_shown(periods)


def test_bank_shows_no_figures_of_single_keys(runs):
    run = runs("bank")
    assert run.result["findings"]["tables"] == []
    for text in (run.terminal, run.page.partition("Glossary")[0]):
        assert not re.search(r"stale reads|lost writes|conflicts", text, re.IGNORECASE)


def test_bank_accounts_for_every_step(runs):
    run = runs("bank")
    [steps] = re.findall(r"load steps (\d+)", run.page)
    [skipped] = re.findall(r"steps skipped [a-z ]+ (\d+)", run.page)
    assert int(steps) - len(run.history) == int(skipped) > 0


@pytest.mark.parametrize("name", ["cap", "bank"])
def test_latency_table(runs, name):
    run = runs(name)
    sizes = []
    for mode in run.modes:
        cells = []
        for action in ("get", "put"):
            for period in (run.before, run.during):
                own = filter(served, select(period, mode, action=action))
                times_ms = sorted(1000 * (op.returned_s - op.intended_s) for op in own)
                if not times_ms:
                    cells.append("-")
                    continue
                sizes.append(len(times_ms))
                ranks = (len(times_ms) // 2, math.floor(0.99 * len(times_ms)))
                median, p99 = (f"{times_ms[i]:.{1 if times_ms[i] < 9.95 else 0}f}" for i in ranks)
                cells.append(f"{median} ({p99})")
        run.assert_shown(mode, *cells)
    run.assert_shown(f"{min(sizes)} to {max(sizes)} in each cell")


@pytest.mark.parametrize("name", ["cap", "bank"])
def test_each_placement_has_its_share_of_the_ring(runs, name):
    run = runs(name)
    ring = initial_placement(len(NODES), partitions=PARTITIONS).replicas
    partitions = Counter(len({"n1", "n2"} & set(primaries)) for primaries in ring)
    for mode in run.modes:
        keys = Counter(run.count_primaries(mode, "minority"))
        for primaries, size in partitions.items():
            assert keys[primaries] / keys.total() == pytest.approx(size / PARTITIONS, abs=0.02)
