"""Every experiment in the catalogue has a valid name, description and plan."""

import re
from collections.abc import Iterator

import pytest

from chaos.errors import SettingError
from chaos.experiments.catalogue.index import ALL_CUTS, EXPERIMENTS, SETS, find_experiments
from chaos.experiments.experiment import Experiment
from chaos.experiments.trial.plan import TrialPlan
from chaos.faults.links import CutKind
from dynamo.core.ids import is_node_id

each = pytest.mark.parametrize("experiment", EXPERIMENTS, ids=lambda one: one.name)


def trials(experiment: Experiment) -> Iterator[tuple[TrialPlan, ...]]:
    """Its trials, for all ways to cut links and for each alone, and for several seeds."""
    for cuts in (ALL_CUTS, *((cut,) for cut in ALL_CUTS)):
        for seed in (0, 1, 999_999):
            yield experiment.plan_trials(cuts, seed)


def plans(experiment: Experiment) -> Iterator[TrialPlan]:
    for together in trials(experiment):
        yield from together


def test_names_and_ids_are_unique() -> None:
    called = [word for one in EXPERIMENTS for word in (one.name, one.id.lower())] + [*SETS]
    assert sorted(called) == sorted(set(called))


def test_experiments_are_sorted_by_number() -> None:
    numbers = [int(one.id[1:]) for one in EXPERIMENTS if re.fullmatch(r"E\d+", one.id)]
    assert numbers == sorted(numbers)


@each
def test_every_fault_free_trial_is_a_planned_trial(experiment: Experiment) -> None:
    assert experiment.calm_trials <= {plan.name for plan in plans(experiment)}


@each
def test_name_and_id_format(experiment: Experiment) -> None:
    assert re.fullmatch(r"[a-z]+(-[a-z]+)*", experiment.name)
    assert re.fullmatch(r"[A-Z]\d*", experiment.id)


@each
def test_descriptions_are_complete_sentences(experiment: Experiment) -> None:
    for word in ("hypothesis", "faults", "must_hold", "predicted"):
        text = getattr(experiment, word)
        assert re.fullmatch(r"(n\d|[A-Z0-9/]).*[.]", text), f"{word}: {text!r}"
        assert "  " not in text, f"{word}: {text!r}"
    assert experiment.title
    assert not experiment.title.endswith(".")


@each
def test_find_experiment_by_name_or_id(experiment: Experiment) -> None:
    for name in (experiment.name, experiment.id, experiment.id.lower()):
        assert list(find_experiments(name)) == [experiment]


@each
def test_trial_names_are_unique_directory_names(experiment: Experiment) -> None:
    for together in trials(experiment):
        names = [plan.name for plan in together]
        assert names
        assert len(set(names)) == len(names)
        for plan in together:
            assert re.fullmatch(r"[a-z0-9]+(-[a-z0-9]+)*", plan.name)
            assert plan.title


@each
def test_planned_clients_are_valid(experiment: Experiment) -> None:
    for plan in plans(experiment):
        clients = [client.name for client in plan.clients]
        assert clients
        assert all(map(is_node_id, clients))  # they name links, as nodes do
        assert len({*clients, *plan.nodes}) == len(clients) + len(plan.nodes)
        for client in plan.clients:
            assert client.nodes
            assert set(client.nodes) <= set(plan.nodes)
            assert client.side == "roaming" or client.side in plan.sides or not plan.sides


@each
def test_sides_are_disjoint_sets_of_planned_nodes(experiment: Experiment) -> None:
    for plan in plans(experiment):
        standing = [node for nodes in plan.sides.values() for node in nodes]
        assert len(standing) == len(set(standing))
        assert set(standing) <= set(plan.nodes)
        assert set(plan.own) <= set(plan.nodes)


@each
def test_mode_names_are_unique(experiment: Experiment) -> None:
    for plan in plans(experiment):
        names = [mode.name for mode in plan.modes]
        assert names
        assert len(set(names)) == len(names)


@each
def test_plans_have_positive_durations_and_valid_cut(experiment: Experiment) -> None:
    for plan in plans(experiment):
        assert plan.expected_s > 0
        assert plan.convergence_s_max > 0
        assert plan.cut in {"", *map(str, CutKind)}


@each
def test_plans_are_deterministic_for_seed(experiment: Experiment) -> None:
    assert experiment.plan_trials(ALL_CUTS, 5) == experiment.plan_trials(ALL_CUTS, 5)


@pytest.mark.parametrize("name", ["", "E", "E00", "half split", "quick-set", "refuse"])
def test_unknown_experiment_error_lists_choices(name: str) -> None:
    with pytest.raises(SettingError) as refusal:
        find_experiments(name)
    text = str(refusal.value)
    assert text.startswith(f"unknown experiment {name!r}; available experiments: quick ")
    assert all(one.name in text.split() for one in EXPERIMENTS)


@pytest.mark.parametrize("name", SETS)
def test_experiment_sets_contain_only_existing_experiments(name: str) -> None:
    assert [one.id for one in find_experiments(name)] == list(SETS[name].ids)
    assert set(SETS[name].cuts) <= set(ALL_CUTS)
