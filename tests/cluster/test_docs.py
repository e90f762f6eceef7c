"""Runs the examples in README.md and docs/ exactly as written, and checks their output.

An HTML comment above a code block determines how the block is tested:

    <!-- try -->                  run this shell, Python or JavaScript block, which must succeed
    <!-- try, exits with 3 -->    run it, and expect this exit status
    <!-- shows -->                the expected output; `...` matches any text within a line, or
                                  any number of lines if it is on a line of its own
    <!-- shows, parts in any order -->    lines that must appear somewhere in the output
    <!-- not run: REASON -->      a shell block that cannot be tested

Directives directly above `try` cover a reader's manual steps, and setup that only the test needs:

    <!-- copy WORD from REGEX -->     replace WORD with the group last matched in earlier output
    <!-- goes on after status 1 -->   continue if a command exits with this status
    <!-- repeat until shown -->       retry until the output matches, for example to await a log
    <!-- first: SHELL -->             run this command before the block, in the same shell

The pages in a folder share one five-node cluster, and run in index order. The cluster's data is in
`dynamo-data`, as it is after `dynamo up`. Pages that use `dynamo demo` commands share a demo
cluster instead, and their expected output includes standard error.
"""

import asyncio
import json
import os
import re
import shlex
import signal
import sys
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.forked_cluster import ForkedCluster
from tests.support.processes import NO_ROOT_CERTIFICATES, dynamo, free_base_port

ROOT = Path(__file__).parents[2]
README = ROOT / "README.md"
DESIGN = [ROOT / "ARCHITECTURE.md", *sorted((ROOT / "docs/design").glob("*.md"))]
PAGES = [README, *sorted(set((ROOT / "docs").rglob("*.md")) - set(DESIGN))]

INDEX = ROOT / "docs/README.md"
QUICK_START = ROOT / "docs/quickstart.md"

REPEATS_MAX = 20

pytestmark = pytest.mark.cluster

_TRY = re.compile(
    r"^(?P<directions>(?:<!-- (?:copy|goes on|repeat|first:) [^\n]* -->\n)*)"
    r"<!-- try(?:, exits with (?P<status>\d+))? -->\n```(?P<language>\w+)\n(?P<commands>.*?)^```\n"
    r"(?:\n<!-- shows(?P<in_any_order>, parts in any order)? -->\n```\w+\n(?P<shown>.*?)^```\n)?",
    re.M | re.S,
)

# A busy test machine can add these warnings to the output of any `dynamo status`.
_SATURATION_WARNING = re.compile(
    r"^  Also: (node-saturated|The disk on .* is slow): .*\n    What to do: .*\n", re.M
)


class Trial(NamedTuple):
    """A runnable code block.

    Attributes:
        shown: the expected output, or None if the page gives none.
        in_any_order: whether `shown` is an unordered subset of the output lines.
        directions: the directive comments above the block.
    """

    commands: str
    shown: str | None
    in_any_order: bool = False
    language: str = "sh"
    status: int = 0
    directions: str = ""

    def as_typed(self, earlier_output: str) -> str:
        """The commands after applying the directives."""
        commands = self.commands
        for word, pattern in re.findall(r"<!-- copy (\w+) from (.*) -->", self.directions):
            commands = commands.replace(word, re.findall(pattern, earlier_output)[-1])
        first = re.findall(r"<!-- first: (.*) -->", self.directions)
        for status in re.findall(r"<!-- goes on after status (\d+) -->", self.directions):
            first.append(f"set +e; trap '[ $? = {status} ] || exit 125' ERR")
            if self.status == 0:  # the last command may exit with that status too
                commands = f"{commands}\ntrue"
        if self.language == "js":
            commands = f"node --input-type=module --eval {shlex.quote(commands)}"
        return "\n".join([*first, commands])

    def is_shown_by(self, printed: str) -> bool:
        """Whether `printed` matches the expected output."""
        printed = _SATURATION_WARNING.sub("", printed.replace("\r", "")).rstrip("\n")
        printed = re.sub(r'^{"values":.*"clock":.*}$', _sort_siblings, printed, flags=re.M)
        lines = (self.shown or "").splitlines()
        if self.in_any_order:
            return all(re.search(rf"^{_pattern(line)}$", printed, re.M) for line in lines)
        return re.fullmatch("\n".join(map(_pattern, lines)), printed) is not None


def _sort_siblings(line: re.Match[str]) -> str:
    """Sort the values of a `/versions` response, whose order depends on random actor ids."""
    document = json.loads(line[0])
    document["values"].sort(key=json.dumps)
    return json.dumps(document, separators=(",", ":"), ensure_ascii=False)


def _pattern(line: str) -> str:
    if line == "...":
        return r"[\s\S]*?"
    return ".*?".join(map(re.escape, line.split("...")))


def _trials(page: Path) -> list[Trial]:
    return [
        Trial(
            commands=found["commands"],
            shown=found["shown"],
            in_any_order=bool(found["in_any_order"]),
            language=found["language"],
            status=int(found["status"] or 0),
            directions=found["directions"],
        )
        for found in _TRY.finditer(page.read_text())
    ]


def _moved(text: str, base_port: int) -> str:
    """Replace the default ports in `text` with those of the test cluster."""
    return re.sub(
        r"127\.0\.0\.1:(8\d{3})",
        lambda found: f"127.0.0.1:{base_port + int(found[1]) - 8098}",
        text,
    )


async def _run(trial: Trial, directory: Path, base_port: int) -> str:
    shell = ("bash", "-euo", "pipefail", "-c")
    process = await asyncio.create_subprocess_exec(
        *((sys.executable, "-c") if trial.language == "python" else shell),
        _moved(trial.commands, base_port),
        cwd=directory,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env={
            **os.environ,
            **NO_ROOT_CERTIFICATES,
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT),
            "DYNAMO_NODES": f"http://127.0.0.1:{base_port}",
        },
        start_new_session=True,
    )
    try:
        async with asyncio.timeout(60):
            printed, errors = await process.communicate()
    finally:
        with suppress(ProcessLookupError):  # a failed block may leave background processes
            os.killpg(process.pid, signal.SIGKILL)
        await process.communicate()
    transcript = f"{trial.commands}\n{printed.decode()}{errors.decode()}"
    assert process.returncode == trial.status, transcript
    return printed.decode()


def _indexed() -> list[Path]:
    """The pages in the order in which the index first links to them."""
    targets = re.findall(r"\]\((\w[\w/-]*\.md)", INDEX.read_text())
    return [INDEX.parent / target for target in dict.fromkeys(targets)]


def _readings() -> dict[str, list[Trial]]:
    """The runnable blocks, grouped by folder. Each group shares one cluster.

    The tutorial continues on the demo cluster that the README started.
    """
    readings = {README.name: _trials(README)}
    for page in _indexed():
        if trials := _trials(page):
            name = page.parent.name + ("-demo" if _types_verbs(trials) else "")
            readings.setdefault(README.name if name == "learn-demo" else name, []).extend(trials)
    return readings


def _types_verbs(trials: list[Trial]) -> bool:
    return any("dynamo demo " in trial.commands for trial in trials)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("trials", _readings().values(), ids=_readings())
async def test_command_output_matches_docs(trials: list[Trial], tmp_path: Path) -> None:
    await _check_on_one_cluster(trials, tmp_path)


@pytest.mark.thorough
@pytest.mark.timeout(600)
async def test_readme_commands_without_the_tutorial(tmp_path: Path) -> None:
    """The `newest` CI step runs this shorter variant."""
    await _check_on_one_cluster(_trials(README), tmp_path)


@pytest.mark.timeout(600)
async def test_quick_start_and_inline_commands_run_on_the_demo(tmp_path: Path) -> None:
    text = README.read_text()
    mechanisms = re.findall(r"^\| [\w ]+ \| `(dynamo .*?)`", text, re.M)
    assert len(mechanisms) == 6
    conflict, merge, *_ = _trials(README)
    read = Trial(conflict.commands.splitlines()[-1], merge.shown)
    inline = [Trial(command, "...") for command in mechanisms]
    missing = read._replace(shown='{"values":[]...}')
    # The README leads into the quick start while the demo occupies the ports of `dynamo up`.
    assert "`dynamo demo`" in QUICK_START.read_text()
    quick_start = _trials(QUICK_START)
    await _check_on_one_cluster([missing, conflict, merge, read, *quick_start, *inline], tmp_path)


@pytest.mark.timeout(600)
async def test_readme_update_merges_siblings_on_a_plain_cluster(tmp_path: Path) -> None:
    """Without the demo's partition, the writes conflict by sending the same context.

    One of them expires, so the merge must keep the permanence of the other.
    """
    conflict, merge, *_ = _trials(README)
    writes = [line for line in conflict.commands.splitlines() if "-X PUT" in line]
    writes[0] = writes[0].replace("?w=2", "?w=2&ttl_s=600")
    read = "curl -s http://127.0.0.1:8098/buckets/carts/keys/ann/versions"
    racing = [
        f'context=$({read} | grep -o \'"context":"[^"]*"\')',
        *(write.replace("'{", "'{'$context',") for write in writes),
    ]
    merged = merge._replace(shown='{"values":[{"value":"milk,tea",..."ttl_s":0...}],"context":...}')
    await _check_on_one_cluster([Trial("\n".join(racing), "..."), merged], tmp_path)


@pytest.mark.parametrize(
    ("library", "file"),
    [
        ("mmh3", "dynamo/core/cluster/ring.py"),
        ("msgpack", "dynamo/core/encoding/codec/heads.py"),
        ("msgpack", "dynamo/core/cluster/membership.py"),
        ("aiohttp", "dynamo/client/network/transport.py"),
        ("aiohttp", "chaos/demo/server.py"),
        ("httptools", "dynamo/http/server/reader.py"),
    ],
)
def test_libraries_are_used_where_the_readme_says(library: str, file: str) -> None:
    assert f"`{library}`" in README.read_text()
    assert re.search(rf"^ *(import|from) {library}\b", (ROOT / file).read_text(), re.M)


async def _check_on_one_cluster(trials: list[Trial], tmp_path: Path) -> None:
    base_port = free_base_port(8) + 2  # the shop and the demo's page are below the nodes
    (tmp_path / "docs").symlink_to(ROOT / "docs")
    async with AsyncExitStack() as stack:
        if _types_verbs(trials):
            starting = dynamo("demo", "--base-port", base_port, through=("env", "-C", tmp_path))
            await (await stack.enter_async_context(starting)).says("Ctrl-C", within_s=240)
            trials = [
                trial._replace(commands=f"exec 2>&1\n{trial.commands}")
                if trial.language == "sh"
                else trial
                for trial in trials
            ]
        else:
            cluster = ForkedCluster(tmp_path / "dynamo-data", nodes=5, base_port=base_port)
            await stack.enter_async_context(cluster)
        output = ""
        for trial in trials:
            typed = trial._replace(commands=trial.as_typed(output))
            for _ in range(REPEATS_MAX if "repeat until shown" in trial.directions else 1):
                printed = await _run(typed, tmp_path, base_port)
                if trial.is_shown_by(printed):
                    break
            output += printed
            assert trial.is_shown_by(printed), (
                f"{trial.commands}prints\n{printed}and not\n{trial.shown}"
            )


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_every_runnable_block_is_parsed_and_has_expected_output(page: Path) -> None:
    trials = _trials(page)
    assert len(trials) == len(re.findall(r"^<!-- try\b(?! in the lab)", page.read_text(), re.M))
    assert [trial.commands for trial in trials if trial.shown is None] == []
    directions = re.findall(r"^<!-- (?:copy|goes on|repeat|first:) .*\n", page.read_text(), re.M)
    assert "".join(directions) == "".join(trial.directions for trial in trials)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_every_shell_block_is_run_or_has_skip_reason(page: Path) -> None:
    marks = re.findall(r"^(.*)\n```(?:sh|console)$", page.read_text(), re.M)
    known = ("<!-- try", "<!-- not run: ", "<!-- test command")
    assert [mark for mark in marks if not mark.startswith(known)] == []


def test_tour_runs_directly_after_readme_on_the_same_cluster() -> None:
    expected = _trials(README) + _trials(ROOT / "docs/learn/tour.md")
    assert _readings()[README.name][: len(expected)] == expected


def test_index_lists_every_page() -> None:
    assert set(PAGES) - {README, INDEX} - set(_indexed()) == set()


def test_quick_start_is_indexed_first_and_has_at_most_600_words() -> None:
    assert _indexed()[0] == QUICK_START
    assert len(QUICK_START.read_text().split()) <= 600


def test_readme_and_several_pages_have_runnable_blocks() -> None:
    assert _trials(README)
    assert len([page for page in PAGES if _trials(page)]) > 4


def test_output_matcher_detects_mismatches() -> None:
    trial = Trial("", "HTTP/1.1 200 OK\n...\nETag: ...\n...\nhello\n")
    printed = "HTTP/1.1 200 OK\r\nDate: now\r\nETag: x\r\n\r\nhello"
    assert trial.is_shown_by(printed)
    for old, new in (("200 OK", "204 No Content"), ("hello", "hello!"), ("ETag", "Tag")):
        assert not trial.is_shown_by(printed.replace(old, new))
    assert not trial.is_shown_by(f"{printed}\nmore")
    parts = Trial("", "milk\nbread\n", in_any_order=True)
    assert parts.is_shown_by("a\nbread\nb\nmilk\n")
    assert not parts.is_shown_by("a\nbread\nb\nmilky\n")


def test_output_matcher_ignores_only_the_saturation_warning() -> None:
    printed = "Safe.\n  Also: node-saturated: n1.\n    What to do: Add nodes.\n"
    assert Trial("", "Safe.\n").is_shown_by(printed)
    assert not Trial("", "Safe.\n").is_shown_by(printed.replace("node-saturated", "down"))


async def test_doc_directives_substitute_output_and_allow_expected_exit_status(
    tmp_path: Path,
) -> None:
    directions = "<!-- copy ID from id (\\d) -->\n<!-- goes on after status 3 -->\n"

    async def run(commands: str) -> str:
        typed = Trial(commands, "", directions=directions).as_typed("id 1, id 2")
        return await _run(Trial(typed, ""), tmp_path, 0)

    assert await run("sh -c 'exit 3'\necho ID") == "2\n"
    assert await run("echo ID\nsh -c 'exit 3'") == "2\n"
    with pytest.raises(AssertionError):
        await run("sh -c 'exit 4'\necho ID")


@pytest.mark.parametrize(
    "page",
    [*PAGES, *DESIGN, ROOT / "CONTRIBUTING.md", ROOT / "CHANGELOG.md", ROOT / "SECURITY.md"],
    ids=lambda page: str(page.relative_to(ROOT)),
)
def test_internal_links_resolve(page: Path) -> None:
    for target, anchor in re.findall(
        r"\]\((?!https?:)([^)#\s]*)(?:#([^)\s]+))?\)", page.read_text()
    ):
        file = page.parent / target if target else page
        assert file.exists(), target
        if anchor:
            assert anchor in _anchors(file), f"{target}#{anchor}"


def _anchors(page: Path) -> set[str]:
    """The link anchors that GitHub generates for the page's headings."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(), re.M)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def _missing_files(text: str, roots: list[Path]) -> list[str]:
    named = re.findall(r"`([\w./-]+\.py)`", text)
    return [name for name in named if not any((root / name).exists() for root in roots)]


def test_files_named_in_design_docs_exist() -> None:
    text = "".join(page.read_text() for page in DESIGN)
    before, features, after = re.split(
        r"(^## Optional features$.*?)(?=^## )", text, flags=re.M | re.S
    )
    assert _missing_files(before + after, [ROOT, ROOT / "dynamo", ROOT / "chaos"]) == []
    assert _missing_files(features, [ROOT / "dynamo", *ROOT.glob("dynamo/features/*/")]) == []


def test_readme_has_one_start_command_and_one_test_command() -> None:
    (tests,) = re.findall(
        r"^<!-- test command -->\n```sh\n(.*?)^```\n", README.read_text(), re.M | re.S
    )
    assert tests.strip().endswith(".venv/bin/pytest -n 2")
    starts = re.findall(r"^python3 -m venv .*dynamo demo$", README.read_text(), re.M)
    assert len(starts) == 1
