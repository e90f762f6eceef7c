"""A run is invalid unless some trial exercised each required situation."""

import msgspec
import pytest

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.rules.coverage import HINT, REPAIR, SIBLINGS, UNMET, check
from tests.unit.chaos.checkers.histories import INFO, HistoryBuilder
from tests.unit.chaos.experiments.findings import looked


def quiet(**head):
    return HistoryBuilder(head={"hints": {"stored": 0}, **head})


def with_siblings():
    history = quiet()
    history.read(history.write("x"), history.write("y", by="c2"))
    return history.trial()


def with_repair():
    history = quiet()
    history.samples = [
        looked(1.0, n1={"read_repairs_total": 0}),
        looked(2.0, n1={"read_repairs_total": 1}),
    ]
    return history.trial()


def with_unmet_quorum():
    history = quiet()
    history.write("x", outcome=INFO)
    history.operations[-1] = msgspec.structs.replace(history.operations[-1], status=503)
    return history.trial()


@pytest.mark.parametrize(
    ("what", "trial"),
    [
        (SIBLINGS, with_siblings()),
        (HINT, quiet(hints={"stored": 1}).trial()),
        (REPAIR, with_repair()),
        (UNMET, with_unmet_quorum()),
    ],
)
@pytest.mark.violates("coverage.RULE")
def test_one_trial_is_enough_to_cover_a_scenario(what, trial):
    assert check([quiet().trial(), trial], [what]).verdict is LabVerdict.PASS
    missed = check([quiet().trial()], [what])
    assert missed.verdict is LabVerdict.INVALID
    assert missed.numbers == {what: 0}
