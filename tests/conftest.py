"""Assigns tests to the three tiers, and applies the settings that make runs reproducible.

CONTRIBUTING.md describes both.
"""

import gc
import math
import random
import sys
import time
from collections import defaultdict

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from tests.search import GARBAGE_OBJECTS_MIN, SEARCH
from tests.support.extended import ThoroughDependencies
from tests.support.extras import installation_hint, missing_test_packages
from tests.support.selection import (
    CORE_PATHS,
    QUICK_FOLDERS,
    TESTS,
    is_core,
    is_in_folders,
    parse_shard,
    sample_combinations,
)

pytest_plugins = [
    "tests.isolation.plugin",
    "tests.isolation.exclusive",
    "tests.chaos.support.summary",
    "tests.support.folder_durations",
]

IS_DEFAULT_RUN = pytest.StashKey[bool]()

USUAL_FRACTION_OF_SEEDS = 1 / 4
"""The fraction of `parametrize("seed", range(n))` that quick simulations run without `--thorough`.

A slow simulation runs only the first seed. A list of seeds always runs in full.
"""

THOROUGH_TIMEOUT_S = 1800
"""Replaces the default timeout with `--thorough`, where tests do ten or more times the work."""

# Time limits are disabled, because an example's duration depends mostly on the machine.
_COMMON = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow], print_blob=True)
settings.register_profile("usual", _COMMON, max_examples=50, derandomize=True)
settings.register_profile("thorough", _COMMON, max_examples=500, derandomize=False)


def pytest_addoption(parser):
    group = parser.getgroup("dynamo")
    group.addoption(
        "--thorough",
        action="store_true",
        help="run all tests, with fresh seeds and at their large sizes",
    )
    group.addoption(
        "--shard",
        type=parse_shard,
        default="1/1",
        metavar="K/N",
        help="run only the Kth of N disjoint parts of the tests",
    )
    group.addoption("--seed", type=int, help="replay this seed of the swarm or of a fuzzer")
    group.addoption("--nodes", type=int, default=100, help="for tests/cluster/test_many_nodes.py")


def pytest_configure(config):
    gc.set_threshold(GARBAGE_OBJECTS_MIN)
    options = config.option
    SEARCH.is_thorough = options.thorough
    if options.seed is not None:
        SEARCH.seed = options.seed
    elif options.thorough:
        SEARCH.seed = int(time.time()) * 1000
    if options.thorough and options.timeout is None:
        options.timeout = THOROUGH_TIMEOUT_S
    settings.load_profile("thorough" if options.thorough else "usual")
    if not options.thorough:
        _draw_no_constants_from_modules(config)
    if not (options.thorough or options.file_or_dir or options.markexpr or options.keyword):
        config.stash[IS_DEFAULT_RUN] = True
        config.args = [str(TESTS / path) for path in CORE_PATHS]
        options.markexpr = "quick and core"


def _draw_no_constants_from_modules(config):
    """Stop Hypothesis from using the literals in loaded modules as examples.

    Otherwise, a test's examples would depend on which other tests are collected. Hypothesis has no
    setting for this.
    """
    if hasattr(providers, "_get_local_constants"):  # private, so a release may drop it
        patch = pytest.MonkeyPatch()
        patch.setattr(providers, "_get_local_constants", lambda: providers._local_constants)
        config.add_cleanup(patch.undo)


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Exclude the collected tests from garbage collection, because they live for the whole run."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(tryfirst=True)  # before `-m` looks at the markers
def pytest_collection_modifyitems(config, items):
    kept, left_out = [], []
    _mark_further_combinations(items)
    shard = set(sorted(items, key=lambda item: item.nodeid)[config.option.shard])
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        folder = item.path.relative_to(TESTS).parts[0]
        is_thorough = "thorough" in markers or (folder == "simulation" and _is_further_seed(item))
        is_slow = "slow" in markers or is_in_folders(item.path, "unit/chaos")
        if is_thorough:
            item.add_marker("thorough")
        elif folder in QUICK_FOLDERS and not is_slow:
            item.add_marker("quick")
        if is_core(item.path, item.originalname):
            item.add_marker("core")
        if folder == "chaos":
            item.add_marker("chaos")
        if "linux" in markers and sys.platform != "linux":
            item.add_marker(pytest.mark.skip(reason="needs Linux"))
        is_wanted = item in shard and (SEARCH.is_thorough or not is_thorough)
        (kept if is_wanted else left_out).append(item)
    config.hook.pytest_deselected(items=left_out)
    items[:] = kept
    if "extended" in config.option.markexpr:  # the analysis takes several seconds
        _mark_extended(items)


def _mark_extended(items):
    dependencies = ThoroughDependencies(TESTS.parent)
    for item in items:
        test_class = item.getparent(pytest.Class)
        name = test_class.name if test_class else item.originalname
        is_thorough = item.get_closest_marker("thorough")
        if is_thorough or dependencies.affects_test(item.path, name, item.fixturenames):
            item.add_marker("extended")


def _mark_further_combinations(items):
    by_function = defaultdict(dict)
    for item in items:
        if item.get_closest_marker("sample_combinations"):
            by_function[item.function][item] = item.callspec.params
    for variants in by_function.values():
        for item in variants.keys() - sample_combinations(variants):
            item.add_marker("thorough")


def _is_further_seed(item):
    for marker in item.iter_markers("parametrize"):
        match marker.args:
            case ("seed", range() as seeds):
                count = math.ceil(len(seeds) * USUAL_FRACTION_OF_SEEDS)
                usual = seeds[: 1 if item.get_closest_marker("slow") else count]
                return item.callspec.params["seed"] not in usual
    return False


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    report = yield
    if report.failed and SEARCH.is_thorough:
        report.sections.append(("replay", f"pytest --thorough --seed {SEARCH.seed}"))
    return report


def pytest_runtest_setup(item):
    random.seed(f"{SEARCH.seed} {item.nodeid}")


def pytest_terminal_summary(terminalreporter, config):
    has_failed = terminalreporter.stats.keys() & {"failed", "error"}
    if has_failed and IS_DEFAULT_RUN not in config.stash and missing_test_packages():
        terminalreporter.write_line(installation_hint(), red=True)
    if SEARCH.is_thorough:
        return
    if IS_DEFAULT_RUN in config.stash:
        terminalreporter.write_line(
            "Left out: slow tests, and most tests of features beyond the Dynamo paper."
            " Run them with .ci/run, or install the test extra and name a folder:"
            " pip install -e '.[test]' && pytest tests/unit/client"
        )
    terminalreporter.write_line(
        "Left out: further seeds and long searches. Run them with pytest --thorough"
    )
