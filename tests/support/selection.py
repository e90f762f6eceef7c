"""Chooses subsets of the collected tests: tiers, shards and parameter samples."""

import re
from argparse import ArgumentTypeError
from functools import cache
from pathlib import Path
from zlib import crc32

from tests.search import TURNS

TESTS = Path(__file__).parents[1]

QUICK_FOLDERS = ("chaos", "paper", "simulation", "unit")
"""Their tests are quick unless marked `slow` or `thorough`."""

QUICK_LAB_FOLDERS = (
    "unit/chaos/checkers",
    "unit/chaos/experiments",
    "unit/chaos/report",
    "unit/chaos/workloads",
)
"""The rest of `unit/chaos` is slow, because much of it needs processes or real time."""

CORE_PATHS = (
    "chaos",
    "paper",
    "simulation/membership",
    "simulation/rebalancing",
    "simulation/repair",
    "simulation/requests/test_frozen_coordinator.py",
    "simulation/watches/test_partition.py",
    "unit/api/fairness/test_queued_requests.py::test_abandoned_write_never_starts",
    "unit/api/fairness/test_scheduler.py",
    "unit/client/network/test_failover.py",
    "unit/client/test_client.py",
    "unit/client/test_sync_client.py",
    "unit/core/cluster",
    "unit/core/hints",
    "unit/core/quorums",
    "unit/core/versioning",
    "unit/http/resources/test_contexts.py",
    "unit/http/resources/test_objects.py",
    "unit/http/resources/test_round_trips.py",
    "unit/http/resources/test_stand_ins.py",
    "unit/http/resources/test_versions.py",
    "unit/net/test_writer.py",
    "unit/node",
    "unit/storage",
)
"""The tests of the paper's techniques, and of the basics of the HTTP API and the Python client.

A plain `pytest` runs the quick ones, so these modules may import only what `test-core` installs.
"""

LEFT_TO_CI = (
    "simulation/membership/test_ageing.py::test_history_does_not_multiply_the_cost_of_changes_and_restarts",
    "simulation/membership/test_foreign_cluster.py",
    "simulation/membership/test_seed_discovery.py::test_sides_reconnect_after_all_addresses_change_during_partition",
    "simulation/membership/test_upgrade.py::test_new_cluster_is_not_healthy_until_feature_level_is_raised",
    "simulation/rebalancing/test_alignment.py",
    "simulation/rebalancing/test_default_unit.py",
    "simulation/rebalancing/test_quorum_unit.py",
    "simulation/rebalancing/test_stuck_moves.py",
    "simulation/repair/test_hint_holders.py",
    "simulation/repair/test_switches.py::test_missed_write_and_delete_are_repaired_only_once_a_mechanism_is_enabled",
    "simulation/requests/test_frozen_coordinator.py::test_dropped_put_succeeds_if_its_sender_still_waits",
    "unit/http/resources/test_round_trips.py::test_round_trips_never_change_what_a_read_returns",
    "unit/node/anti_entropy/test_anti_entropy.py::test_invalid_replies_end_exchange_without_changes",
    "unit/node/peers/test_slow_link_calls.py",
    "unit/node/repair/test_scrubber.py::test_scan_rate_adapts_to_round_duration",
    "unit/node/repair/test_scrubber.py::test_trees_and_index_match_objects_after_random_history",
    "unit/node/reports/test_traffic_rankings.py",
    "unit/node/stores/test_disk_space.py",
    "unit/node/test_tombstone_waits.py::test_model_detects_shortened_grace_period",
    "unit/node/transfers/test_measured_link.py",
    "unit/storage/disk/test_lmdb_check.py",
    "unit/storage/disk/test_lmdb_pages.py",
    "unit/storage/hints/test_hint_ledger.py",
    "unit/storage/hints/test_hint_repair.py",
)
"""Files and functions in `CORE_PATHS` that run only in the full quick tier.

They are costly, and either repeat one scenario many times or test operations beyond the paper.
"""

LAB_FILES_WITHOUT_TRIALS = (
    "lab/test_files.py",
    "lab/test_first_experiment.py",
    "lab/test_mesh.py",
    "lab/test_other_proxy_clients.py",
    "lab/test_relay.py",
    "lab/test_toxiproxy.py",
    "lab/test_toxiproxy_install.py",
)
"""Their regular tests use only a proxy or a simulation, so they tolerate a busy machine."""


def is_trial(path):
    return is_in_folders(path, "lab") and not is_in_folders(path, *LAB_FILES_WITHOUT_TRIALS)


def is_in_quick_folder(path):
    if is_in_folders(path, "unit/chaos"):
        return is_in_folders(path, *QUICK_LAB_FOLDERS)
    return is_in_folders(path, *QUICK_FOLDERS)


def is_core(path, function):
    file = path.relative_to(TESTS).as_posix()
    is_left_to_ci = file in LEFT_TO_CI or f"{file}::{function}" in LEFT_TO_CI
    is_listed = is_in_folders(path, *CORE_PATHS) or f"{file}::{function}" in CORE_PATHS
    return is_listed and not is_left_to_ci


@cache
def is_in_folders(path, *folders):
    return any(path.is_relative_to(TESTS / folder) for folder in folders)


def parse_shard(text):
    """Convert `K/N` to a slice that takes every Nth test, which spreads out expensive files."""
    found = re.fullmatch(r"(\d+)/(\d+)", text)
    if not found or not 1 <= int(found[1]) <= int(found[2]):
        raise ArgumentTypeError(f"expected K/N with 1 <= K <= N, such as 3/9, got {text!r}")
    return slice(int(found[1]) - 1, None, int(found[2]))


def sample_combinations(parameters_by_test):
    """Choose a few tests that together use every value of every parameter."""
    values = {
        test: {(name, repr(value)) for name, value in parameters.items()}
        for test, parameters in parameters_by_test.items()
    }
    chosen, missing = set(), set().union(*values.values())
    while missing:
        best = max(values, key=lambda test: len(values[test] & missing))
        chosen.add(best)
        missing -= values[best]
    return chosen


def cases_of_turn(function, cases, turn):
    """The cases of a test function to run: at least one, and each within `TURNS` turns."""
    step = min(TURNS, len(cases))
    return cases[(turn + crc32(function.encode())) % step :: step]
