"""Every rule of the lab can fail, and none passes without examining something."""

import re
from pathlib import Path

import chaos
from chaos.checkers.outcomes import LabVerdict, Rule, verdict_of_run
from tests.unit.chaos.rule_inventory import PRECONDITIONS, find_marked_rules, find_rules


def test_every_rule_has_a_test_that_violates_it():
    assert find_rules().keys() == find_marked_rules(), "mark a test of each rule with `violates`"
    assert find_rules().keys() >= PRECONDITIONS


def test_no_rule_passes_without_examining_a_subject():
    for name, rule in find_rules().items():
        if isinstance(rule, Rule):
            assert rule.subject, name
            assert rule.judge(None, 0).verdict is not LabVerdict.PASS, name


def test_no_rule_id_depends_on_a_tunable_limit():
    for path in Path(chaos.__file__).parent.rglob("*.py"):
        source = path.read_text(encoding="utf-8")
        assert not re.search(r'\bRule\(\s*f"', source), f"{path}: put the limit in `statement`"


def test_skipped_rule_does_not_affect_the_run():
    rule = Rule("reads are fresh", "read")
    assert verdict_of_run([rule.judge(None, 0), rule.judge(None, 1)]) is LabVerdict.PASS
    assert verdict_of_run([rule.judge(None, 0), rule.judge(None, holds=False)]) is LabVerdict.FAIL
