"""Runs the corpus with one version's client against five nodes of the same version.

Every version uses this environment's dependencies, so that only the project's code differs.
"""

import asyncio
import hashlib
import json
import subprocess
import sys
import tempfile
from importlib.metadata import distributions
from pathlib import Path

from tests.compatibility.comparison import Outcome
from tests.support.processes import unpack
from tests.support.releases import Node, whole

ROOT = Path(__file__).parents[2]
NODES = 5
CORPUS_S_MAX = 600


def record(commit, seed, base_port, cache=None):
    """The outcomes by step, for a commit or, if that is None, for the working tree."""
    saved = cache / f"{_fingerprint(commit, seed)}.json" if cache and commit else None
    if saved and saved.exists():
        output = saved.read_bytes()
    else:
        with tempfile.TemporaryDirectory() as directory:
            home = Path(directory)
            source = _export(commit, home) if commit else ROOT
            output = asyncio.run(_run_corpus(source, home, seed, base_port))
        if saved:
            cache.mkdir(parents=True, exist_ok=True)
            saved.write_bytes(output)
    return {step: Outcome(*outcome) for step, outcome in json.loads(output).items()}


def git(*arguments):
    return subprocess.check_output(["git", *arguments], cwd=ROOT, text=True).strip()


def _fingerprint(commit, seed):
    files = [Path(__file__), *sorted(Path(__file__).with_name("corpus").glob("*.py"))]
    packages = sorted({(each.name, each.version) for each in distributions()})
    inputs = git("rev-parse", commit), seed, sys.version, packages, [f.read_bytes() for f in files]
    return hashlib.sha256(repr(inputs).encode()).hexdigest()


def _export(commit, home):
    git("archive", "-o", home / "source.tar", commit, "dynamo", "chaos")
    unpack(home / "source.tar", home / "source")
    return home / "source"


async def _run_corpus(source, home, seed, base_port):
    python = ("env", f"PYTHONPATH={source}:{ROOT}", "PYTHONHASHSEED=0", sys.executable, "-P", "-m")
    nodes = [Node(home, base_port, number, NODES) for number in range(NODES)]
    try:
        for node in nodes:
            await node.start((*python, "dynamo"))
        await whole(nodes)
        setup = {
            "source": str(source),
            "seed": seed,
            "urls": [node.url for node in nodes[:-2]],
            "victims": {node.name: node.process.pid for node in nodes[-2:]},
        }
        command = [*python, "tests.compatibility.corpus", json.dumps(setup)]
        return await asyncio.to_thread(subprocess.check_output, command, timeout=CORPUS_S_MAX)
    finally:
        for node in nodes:
            if node.process is not None:
                if node.process.returncode is None:
                    node.process.kill()
                await node.ends()
