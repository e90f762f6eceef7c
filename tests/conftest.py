"""Assigns tests to the three tiers, and applies the settings that make runs reproducible.

CONTRIBUTING.md describes both.
"""

import gc
import math
import random
import sys
import time
from collections import defaultdict
from pathlib import Path

import pytest

# Commands import rich on first use, and that draws a random number, which a simulation forbids.
import rich.table  # noqa: F401
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from tests.search import GARBAGE_OBJECTS_MIN, SEARCH, SEEDS_PER_S
from tests.support.extended import ThoroughDependencies
from tests.support.extras import installation_hint, missing_test_packages
from tests.support.journal import Journal, read_journal
from tests.support.selection import (
    CORE_FOLDERS,
    TESTS,
    cases_of_turn,
    find_core_modules,
    is_in_folders,
    is_in_quick_folder,
    is_planted_bug_search,
    parse_shard,
    sample_combinations,
    spread_sample,
)

pytest_plugins = [
    "tests.isolation.plugin",
    "tests.isolation.exclusive",
    "tests.chaos.support.summary",
    "tests.support.folder_durations",
]

IS_DEFAULT_RUN = pytest.StashKey[bool]()
PASSED_EARLIER = pytest.StashKey[list[str]]()

USUAL_FRACTION_OF_SEEDS = 1 / 4
"""The fraction of `parametrize("seed", range(n))` that quick simulations run without `--thorough`.

A slow simulation runs only the first seed. A list of seeds always runs in full.
"""

THOROUGH_TIMEOUT_S = 1800
"""Replaces the default timeout with `--thorough`, where tests do ten or more times the work."""

# Time limits are disabled, because an example's duration depends mostly on the machine.
_COMMON = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow], print_blob=True)
settings.register_profile("usual", _COMMON, max_examples=50, derandomize=True)
settings.register_profile("rotating", _COMMON, max_examples=100, derandomize=False)
settings.register_profile("thorough", _COMMON, max_examples=500, derandomize=False)


def pytest_addoption(parser):
    group = parser.getgroup("dynamo")
    group.addoption(
        "--thorough",
        action="store_true",
        help="run all tests, with fresh seeds and at their large sizes",
    )
    group.addoption(
        "--rotate",
        action="store_true",
        help="with --thorough, run only today's share of the further cases and large sizes",
    )
    group.addoption(
        "--journal",
        type=Path,
        metavar="FILE",
        help="record the results in this file, and leave out the tests that have passed in it",
    )
    group.addoption(
        "--shard",
        type=parse_shard,
        default="1/1",
        metavar="K/N",
        help="run only the Kth of N disjoint parts of the tests",
    )
    group.addoption("--seed", type=int, help="replay this seed of the swarm or of a fuzzer")
    group.addoption("--nodes", type=int, help="the size of the cluster in test_many_nodes.py")


def pytest_configure(config):
    gc.set_threshold(GARBAGE_OBJECTS_MIN)
    options = config.option
    SEARCH.is_thorough = options.thorough
    SEARCH.is_rotating = options.rotate
    if options.rotate and not options.thorough:
        raise pytest.UsageError("--rotate selects thorough tests; add --thorough")
    if hasattr(config, "workerinput"):
        SEARCH.seed, config.stash[PASSED_EARLIER] = config.workerinput["search"]
    else:
        _start_or_resume(config)
    if options.thorough and options.timeout is None:
        options.timeout = THOROUGH_TIMEOUT_S
    profile = "thorough" if options.thorough else "usual"
    settings.load_profile("rotating" if options.rotate else profile)
    if not options.thorough:
        _draw_no_constants_from_modules(config)
    if not (options.thorough or options.file_or_dir or options.markexpr or options.keyword):
        config.stash[IS_DEFAULT_RUN] = True
        config.args = [str(path) for path in find_core_modules()]
        options.markexpr = "quick and core"


def _start_or_resume(config):
    options = config.option
    recorded, passed = read_journal(options.journal) if options.journal else (None, [])
    config.stash[PASSED_EARLIER] = passed
    if options.seed is not None:
        SEARCH.seed = options.seed
    elif recorded is not None:
        SEARCH.seed = recorded.seed
    elif options.thorough:
        SEARCH.seed = int(time.time()) * SEEDS_PER_S
    if options.journal:
        config.pluginmanager.register(Journal(options.journal.resolve(), SEARCH))


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node):
    """Make every xdist worker select the same tests."""
    node.workerinput["search"] = SEARCH.seed, node.config.stash[PASSED_EARLIER]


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
    _mark_further_combinations(items)
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        folder = item.path.relative_to(TESTS).parts[0]
        is_thorough = "thorough" in markers or (folder == "simulation" and _is_further_seed(item))
        if is_thorough:
            item.add_marker("thorough")
        elif is_in_quick_folder(item.path) and "slow" not in markers:
            item.add_marker("quick")
        if is_in_folders(item.path, *CORE_FOLDERS):
            item.add_marker("core")
        if folder == "chaos":
            item.add_marker("chaos")
        if "linux" in markers and sys.platform != "linux":
            item.add_marker(pytest.mark.skip(reason="needs Linux"))
    _mark_costly_cases(items)
    wanted = set(sorted(items, key=lambda item: item.nodeid)[config.option.shard])
    wanted -= _unwanted_thorough_cases(items)
    passed = set(config.stash[PASSED_EARLIER])
    wanted = {item for item in wanted if item.nodeid not in passed}
    config.hook.pytest_deselected(items=[item for item in items if item not in wanted])
    items[:] = [item for item in items if item in wanted]
    if "extended" in config.option.markexpr:  # the analysis takes several seconds
        _mark_extended(items)


def _unwanted_thorough_cases(items):
    by_function = defaultdict(list)
    for item in items:
        if item.get_closest_marker("thorough"):
            by_function[item.nodeid.partition("[")[0]].append(item)
    unwanted = set()
    for function, cases in by_function.items():
        if not SEARCH.is_thorough:
            unwanted.update(cases)
        elif SEARCH.is_rotating:
            unwanted.update(set(cases).difference(cases_of_turn(function, cases, SEARCH.turn)))
    return unwanted


def _mark_extended(items):
    dependencies = ThoroughDependencies(TESTS.parent)
    for item in items:
        test_class = item.getparent(pytest.Class)
        name = test_class.name if test_class else item.originalname
        is_left_out = item.get_closest_marker("thorough") or item.get_closest_marker("costly")
        if is_left_out or dependencies.affects_test(item.path, name, item.fixturenames):
            item.add_marker("extended")


def _mark_further_combinations(items):
    by_function = defaultdict(dict)
    for item in items:
        if item.get_closest_marker("sample_combinations"):
            by_function[item.function][item] = item.callspec.params
    for variants in by_function.values():
        for item in variants.keys() - sample_combinations(variants):
            item.add_marker("thorough")


def _mark_costly_cases(items):
    samples = defaultdict(list)
    for item in items:
        is_slow = not any(map(item.get_closest_marker, ("quick", "thorough", "costly")))
        if is_slow and (sample := _sample_of(item)):
            samples[sample].append(item)
    for (_group, count), cases in samples.items():
        for item in set(cases) - spread_sample(cases, count):
            item.add_marker("costly")
    for item in items:
        if item.get_closest_marker("trial") and item.get_closest_marker("costly"):
            item.add_marker("exclusive")  # the thorough step runs its tests in parallel


def _sample_of(item):
    """The group from which the regular tier runs a sample, and the sample's size; else None."""
    if marker := item.get_closest_marker("sample_cases"):
        return item.nodeid.partition("[")[0], marker.args[0]
    if is_planted_bug_search(item.path, item.originalname):
        return item.path, 1
    return None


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
        options = "--thorough --rotate" if SEARCH.is_rotating else "--thorough"
        report.sections.append(("replay", f"pytest {options} --seed {SEARCH.seed}"))
    return report


def pytest_runtest_setup(item):
    random.seed(f"{SEARCH.seed} {item.nodeid}")


def pytest_terminal_summary(terminalreporter, config):
    has_failed = terminalreporter.stats.keys() & {"failed", "error"}
    if has_failed and IS_DEFAULT_RUN not in config.stash and missing_test_packages():
        terminalreporter.write_line(installation_hint(), red=True)
    if SEARCH.is_rotating:
        terminalreporter.write_line("Left out: other days' cases and sizes. Omit --rotate for all.")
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
