"""Every bucket property and setting is either drawn or explained, for every crossed feature."""

import random
from importlib import import_module
from pathlib import Path

import msgspec
import pytest

from dynamo.settings.schema import ClusterConfig, NodeConfig
from tests.simulation.support.crossing import (
    CLUSTER_SETTINGS,
    ENTRIES,
    EXPLAINED,
    NODE_SETTINGS,
    PROPERTIES,
    VALUES,
    Feature,
)

ROOT = Path(__file__).parents[3]
MODULES = sorted(
    ".".join(path.relative_to(ROOT).with_suffix("").parts)
    for path in (ROOT / "tests").rglob("crossed.py")
)
SEEDS_MAX = 1000


def test_every_entry_has_either_values_or_an_explanation():
    assert len(ENTRIES) == len(PROPERTIES) + len(NODE_SETTINGS) + len(CLUSTER_SETTINGS)
    assert VALUES.keys() | EXPLAINED.keys() == ENTRIES, (
        "update tests/simulation/support/crossing.py"
    )
    assert not VALUES.keys() & EXPLAINED.keys()


def test_crossed_features_are_found():
    assert {module.split(".")[-2] for module in MODULES} >= {
        "bottlenecks",
        "round_trips",
        "watches",
    }


def test_values_of_settings_are_within_their_limits():
    types = NodeConfig.__annotations__ | ClusterConfig.__annotations__
    for name in VALUES.keys() - PROPERTIES:
        assert msgspec.convert(VALUES[name], tuple[types[name], ...]) == VALUES[name]


def test_combination_is_valid_and_depends_only_on_the_seed():
    for seed in range(10):
        first, second = (
            Feature().draw(random.Random(seed), {"consistent": True}, probability=0.8)
            for _ in range(2)
        )
        assert first == second
        assert first.is_valid()
        assert first.properties["consistent"]
        assert "datatype" not in first.properties


@pytest.mark.parametrize("module", MODULES)
def test_feature_names_only_entries_that_could_be_drawn(module):
    feature = import_module(module).FEATURE
    assert feature.excluded.keys() <= VALUES.keys()
    assert feature.values.keys() <= ENTRIES - feature.excluded.keys()
    assert all(feature.excluded.values()), "an exclusion needs a reason"


@pytest.mark.parametrize("module", MODULES)
def test_feature_draws_every_value_that_it_does_not_exclude(module):
    crossed = import_module(module)
    missing = {(name, value) for name, values in crossed.FEATURE.drawn.items() for value in values}
    for seed in range(SEEDS_MAX):
        for combination in crossed.combinations_of(seed):
            missing = {pair for pair in missing if pair not in combination.values.items()}
        if not missing:
            break
    assert not missing
