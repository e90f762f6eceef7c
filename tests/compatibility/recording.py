"""Records the outcomes of each suite with one version's client, commands and nodes."""

import asyncio
import hashlib
import json
import subprocess
import sys
import tempfile
from importlib.metadata import distributions
from pathlib import Path

from tests.compatibility.commands import run_commands
from tests.compatibility.comparison import Outcome
from tests.compatibility.versions import Version

NODES = 5
CORPUS_S_MAX = 600


async def _run_programs(version, seed):
    async with version.cluster(NODES) as nodes:
        setup = {
            "source": str(version.source),
            "seed": seed,
            "urls": [node.url for node in nodes[:-2]],
            "victims": {node.name: node.process.pid for node in nodes[-2:]},
        }
        return await _read_json(version.command("tests.compatibility.corpus", json.dumps(setup)))


async def _run_concurrency(version, seed):
    return await _read_json(version.command("tests.compatibility.concurrency", str(seed)))


async def _read_json(command):
    output = await asyncio.to_thread(subprocess.check_output, command, timeout=CORPUS_S_MAX)
    return json.loads(output)


SUITES = {
    "programs": (_run_programs, "corpus/*.py"),
    "concurrency": (_run_concurrency, "concurrency.py"),
    "commands": (run_commands, "commands.py"),
}
"""The function that runs each suite, and the files that define its scenarios."""


def record(suite, commit, given, base_port, cache=None):
    """The outcomes by step, for a commit or, if that is None, for the working tree.

    `given` is the suite's input: a configuration for the commands, and otherwise a seed.
    """
    run, pattern = SUITES[suite]
    saved = None
    if cache and commit:
        saved = cache / f"{suite}-{commit}-{_fingerprint(pattern, given)}.json"
    if saved and saved.exists():
        outcomes = json.loads(saved.read_text())
    else:
        with tempfile.TemporaryDirectory() as home:
            outcomes = asyncio.run(run(Version(commit, Path(home), base_port), given))
        if saved:
            cache.mkdir(parents=True, exist_ok=True)
            saved.write_text(json.dumps(outcomes))
    return {step: Outcome(*outcome) for step, outcome in outcomes.items()}


def _fingerprint(pattern, given):
    folder = Path(__file__).parent
    files = [Path(__file__), folder / "versions.py", *sorted(folder.glob(pattern))]
    packages = sorted({(each.name, each.version) for each in distributions()})
    inputs = given, sys.version, packages, [file.read_bytes() for file in files]
    return hashlib.sha256(repr(inputs).encode()).hexdigest()
