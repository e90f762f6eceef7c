"""The table of which experiment finds which planted bug names only what exists."""

from chaos.experiments.catalogue.index import find_experiments
from chaos.experiments.catalogue.soak import Soak
from chaos.experiments.catalogue.soak_plan import FEATURES
from tests.planted.bugs import BUGS
from tests.planted.expected_verdicts import FOUND_BY, FOUND_BY_SOAK, SOAK_S, SOAK_SEED


def test_the_table_names_bugs_and_experiments_that_exist():
    assert FOUND_BY.keys() | FOUND_BY_SOAK.keys() <= BUGS.keys()
    for experiment, _ in FOUND_BY.values():
        assert find_experiments(experiment)


def test_the_seed_of_the_soak_still_draws_what_finds_its_bugs():
    [plan] = Soak(SOAK_S).plan_trials(["refuse"], SOAK_SEED)
    drawn = {(flow.workload, flow.mode) for flow in plan.load}
    for feature in "loose locks", "rival TTLs", "expiry":
        assert {(flow.workload, flow.mode) for flow in FEATURES[feature]} <= drawn
