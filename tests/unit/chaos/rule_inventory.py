"""Finds the lab's rules in its source code, and the tests that are marked as violating them."""

import ast
import re
from functools import cache
from importlib import import_module
from pathlib import Path

import chaos
from chaos.checkers.history.judging import HistoryRule

PRECONDITIONS = {
    "after_healing.BACKLOG_CAUSES_STALE_READS",
    "availability.ALL_SIDES_HAD_REQUESTS",
    "bank.INDEPENDENT_WRITES_BREAK_TOTAL",
    "coverage.RULE",
    "expiry.SKEWED_NODE_SERVED_READS",
    "fault_effects.FAULTS_HAD_EFFECT",
    "fault_effects.SELF_TEST_PASSED",
    "hinted_handoff.REPAIRED_ONLY_BY_HINTS",
    "jobs.JOBS_WERE_COUNTED",
    "judging.PLANNED_LOAD_WAS_SENT",
    "judging.TRIAL_HAD_FAULTS_AND_WRITES",
    "linearizable.MERGING_IS_NOT_LINEARIZABLE",
    "linearizable.EVERY_COMMAND_TYPE_RAN",
    "lost_disk.REPAIRED_ONLY_BY_ANTI_ENTROPY",
    "quorum_is_not_atomic.EVERY_KEY_WAS_CHECKED",
    "quorum_is_not_atomic.NON_LINEARIZABLE_HISTORY_FOUND",
}
"""These rules check the experiment rather than the store, so a violation makes a run INVALID."""


@cache
def find_rules():
    """Every top-level definition that constructs a `Rule`, by `module.NAME`.

    Most are constants. The others are functions that build a rule and judge it.
    """
    found, package = {}, Path(chaos.__file__).parent
    for path in package.rglob("*.py"):
        if "Rule(" not in (source := path.read_text(encoding="utf-8")):
            continue
        module = import_module(".".join(path.relative_to(package.parent).with_suffix("").parts))
        for node in filter(_constructs_rule, ast.parse(source).body):
            name = node.target.id if isinstance(node, ast.AnnAssign) else node.name
            assert f"{path.stem}.{name}" not in found, f"{path.stem}.{name} is ambiguous"
            found[f"{path.stem}.{name}"] = getattr(module, name)
    del found["judging.HistoryRule"]
    return found | {f"HistoryRule.{one.name}": one.to_safety_rule("read") for one in HistoryRule}


def _constructs_rule(node):
    calls = (one.func for one in ast.walk(node) if isinstance(one, ast.Call))
    return any(getattr(one, "id", getattr(one, "attr", "")) == "Rule" for one in calls)


def find_marked_rules():
    """The arguments of all `violates` markers in the lab's unit tests."""
    return {
        name
        for path in Path(__file__).parent.rglob("test_*.py")
        for name in re.findall(r'mark\.violates\("([\w.]+)"\)', path.read_text(encoding="utf-8"))
    }
