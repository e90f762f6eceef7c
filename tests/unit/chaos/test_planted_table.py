"""The table of planted bugs refers only to bugs and experiments that exist."""

from chaos.experiments.catalogue.index import find_experiments
from chaos.experiments.catalogue.soak import Soak
from chaos.experiments.catalogue.soak_plan import FEATURES
from tests.planted.bugs import BUGS
from tests.planted.expected_verdicts import FOUND_BY, FOUND_BY_SOAK, SOAK_S, SOAK_SEED


def test_table_refers_only_to_existing_bugs_and_experiments():
    assert FOUND_BY.keys() | FOUND_BY_SOAK.keys() <= BUGS.keys()
    for experiment, _ in FOUND_BY.values():
        assert find_experiments(experiment)


def test_soak_seed_generates_workloads_for_planted_bugs():
    [plan] = Soak(SOAK_S).plan_trials(["refuse"], SOAK_SEED)
    drawn = {(flow.workload, flow.mode) for flow in plan.load}
    for feature in "loose locks", "rival TTLs", "expiry":
        assert {(flow.workload, flow.mode) for flow in FEATURES[feature]} <= drawn
