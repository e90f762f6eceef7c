"""What was never tried is not proved."""

import msgspec
import pytest

from chaos.checkers.outcomes import Verdict
from chaos.checkers.rules.coverage import HINT, REPAIR, SIBLINGS, UNMET, check
from tests.unit.chaos.checkers.histories import INFO, Told
from tests.unit.chaos.experiments.findings import looked


def quiet(**head):
    return Told(head={"hints": {"stored": 0}, **head})


def with_siblings():
    told = quiet()
    told.read(told.write("x"), told.write("y", by="c2"))
    return told.trial()


def with_repair():
    told = quiet()
    told.samples = [
        looked(1.0, n1={"read_repairs_total": 0}),
        looked(2.0, n1={"read_repairs_total": 1}),
    ]
    return told.trial()


def with_unmet_quorum():
    told = quiet()
    told.write("x", outcome=INFO)
    told.operations[-1] = msgspec.structs.replace(told.operations[-1], status=503)
    return told.trial()


@pytest.mark.parametrize(
    ("what", "trial"),
    [
        (SIBLINGS, with_siblings()),
        (HINT, quiet(hints={"stored": 1}).trial()),
        (REPAIR, with_repair()),
        (UNMET, with_unmet_quorum()),
    ],
)
def test_one_trial_that_met_it_is_enough(what, trial):
    assert check([quiet().trial(), trial], [what]).verdict is Verdict.PASS
    missed = check([quiet().trial()], [what])
    assert missed.verdict is Verdict.INVALID
    assert missed.numbers == {what: 0}
