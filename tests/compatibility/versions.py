"""Runs the modules and nodes of one version of the project.

Every version uses this environment's dependencies, so that only the project's code differs.
"""

import subprocess
import sys
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

from tests.support.processes import unpack
from tests.support.releases import Node, wait_until_connected

ROOT = Path(__file__).parents[2]
SAMPLE = "config/cluster.toml"


def git(*arguments):
    return subprocess.check_output(["git", *arguments], cwd=ROOT, text=True).strip()


def read_sample(commit):
    """The sample configuration, without its comment lines, so that equal samples run only once."""
    text = git("show", f"{commit}:{SAMPLE}") if commit else (ROOT / SAMPLE).read_text()
    return "".join(f"{line}\n" for line in text.splitlines() if line and not line.startswith("#"))


class Version:
    """The code of a commit or, if that is None, of the working tree."""

    def __init__(self, commit, home, base_port):
        self.home = home
        self.source = ROOT
        self._base_port = base_port
        if commit:
            self.source = home / "source"
            git("archive", "-o", home / "source.tar", commit, "dynamo", "chaos")
            unpack(home / "source.tar", self.source)

    def command(self, module, *arguments):
        variables = f"PYTHONPATH={self.source}:{ROOT}", "PYTHONHASHSEED=0"
        bytecode = "PYTHONDONTWRITEBYTECODE=", f"PYTHONPYCACHEPREFIX={self.home / 'bytecode'}"
        return ["env", *variables, *bytecode, sys.executable, "-P", "-m", module, *arguments]

    @asynccontextmanager
    async def cluster(self, count, sample=""):
        """The nodes of a new cluster, to which a health check has written one key."""
        home = Path(tempfile.mkdtemp(dir=self.home))
        nodes = [Node(home, self._base_port, number, count) for number in range(count)]
        cluster_settings, _, node_settings = sample.partition("[node]\n")
        try:
            for node in nodes:
                node.settings.write_text(
                    cluster_settings + node.settings.read_text() + node_settings
                )
                await node.start(self.command("dynamo"))
            await wait_until_connected(nodes)
            yield nodes
        finally:
            for node in nodes:
                if node.process is not None:
                    if node.process.returncode is None:
                        node.process.kill()
                    await node.ends()
