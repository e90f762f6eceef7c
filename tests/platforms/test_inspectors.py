"""Each way of inspecting processes, against real ones."""

import os
import subprocess
import sys

import pytest

from chaos.errors import ClusterError
from chaos.system.inspectors import LibprocInspector, PsInspector, choose_inspector
from tests.support.imitations.systems import MacosLibc
from tests.support.processes import eventually

PRECISE = [choose_inspector()]
if sys.platform == "linux":
    PRECISE.append(LibprocInspector(MacosLibc(None)))


def name_of(inspector):
    return type(inspector).__name__


@pytest.fixture
def shell():
    """A shell whose child waits for a line, and then computes until the shell is killed."""
    script = "(echo; read _; while kill -0 $$; do :; done 2>&-); :"
    with subprocess.Popen(
        ["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as sh:
        sh.stdout.readline()
        yield sh
        sh.kill()


@pytest.mark.parametrize("inspector", [*PRECISE, PsInspector()], ids=name_of)
def test_lists_only_direct_children(inspector, shell):
    [grandchild] = inspector.list_children(shell.pid)
    own_children = inspector.list_children(os.getpid())
    assert shell.pid in own_children
    assert grandchild not in own_children
    assert inspector.list_children(grandchild) == []


@pytest.mark.parametrize("inspector", PRECISE, ids=name_of)
async def test_process_tree_is_idle_until_a_descendant_uses_cpu(inspector, shell):
    def is_idle():
        before = inspector.read_activity(shell.pid)
        return before is not None and before == inspector.read_activity(shell.pid)

    def is_runnable():
        return inspector.read_activity(shell.pid) is None

    await eventually(is_idle, within_s=60, what="the shell is idle")
    os.write(shell.stdin.fileno(), b"\n")
    await eventually(is_runnable, within_s=60, what="its child is runnable")


@pytest.mark.parametrize("inspector", PRECISE, ids=name_of)
def test_exited_process_is_idle_and_childless(inspector, shell):
    shell.kill()
    shell.wait()
    assert inspector.read_activity(shell.pid) is not None
    assert inspector.list_children(shell.pid) == []


def test_missing_ps_is_reported(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ClusterError, match="`ps` command"):
        PsInspector().list_children(1)
