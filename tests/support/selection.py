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
    "chaos/test_after_healing.py",
    "chaos/test_repair.py::test_cluster_has_not_recovered_while_a_write_exists_only_in_hints",
    "chaos/test_repair.py::test_wiped_node_stays_empty_without_anti_entropy",
    "chaos/test_slow_links.py",
    "chaos/test_transactions.py",
    "paper/test_hedging_rules.py",
    "simulation/membership/test_ageing.py",
    "simulation/membership/test_duplicate_nodes.py",
    "simulation/membership/test_foreign_cluster.py",
    "simulation/membership/test_kept_actors.py",
    "simulation/membership/test_seed_discovery.py::test_sides_reconnect_after_all_addresses_change_during_partition",
    "simulation/membership/test_stale_disks.py",
    "simulation/membership/test_startup_waits.py",
    "simulation/membership/test_upgrade.py",
    "simulation/rebalancing/test_alignment.py",
    "simulation/rebalancing/test_default_unit.py",
    "simulation/rebalancing/test_hints_in_moves.py",
    "simulation/rebalancing/test_machine_votes.py",
    "simulation/rebalancing/test_machines.py",
    "simulation/rebalancing/test_quorum_unit.py",
    "simulation/rebalancing/test_stuck_moves.py",
    "simulation/repair/test_corruption.py",
    "simulation/repair/test_disabled_rebuild.py",
    "simulation/repair/test_early_handoff.py",
    "simulation/repair/test_hint_holders.py",
    "simulation/repair/test_stored_trees.py",
    "simulation/repair/test_switches.py",
    "simulation/requests/test_frozen_coordinator.py::test_dropped_put_succeeds_if_its_sender_still_waits",
    "unit/http/resources/test_versions.py::test_both_routes_store_and_return_the_same_values",
    "unit/node/anti_entropy/test_anti_entropy.py::test_invalid_replies_end_exchange_without_changes",
    "unit/node/coverage",
    "unit/node/peers/test_slow_link_calls.py",
    "unit/node/repair/test_hint_expiry.py",
    "unit/node/repair/test_scrubber.py::test_scan_rate_adapts_to_round_duration",
    "unit/node/repair/test_scrubber.py::test_trees_and_index_match_objects_after_random_history",
    "unit/node/repair/test_tree_checkpointer.py",
    "unit/node/reports",
    "unit/node/requests/test_hedging.py::test_hedged_read_matches_full_read",
    "unit/node/requests/test_hedging.py::test_hedged_read_matches_full_read_with_a_primary_down",
    "unit/node/stores/test_disk_space.py",
    "unit/node/test_tombstone_waits.py::test_model_detects_shortened_grace_period",
    "unit/node/test_work_budget.py",
    "unit/node/transfers/test_measured_link.py",
    "unit/storage/disk/log/test_large_frames.py",
    "unit/storage/disk/log/test_logged_store.py",
    "unit/storage/disk/test_lmdb_check.py",
    "unit/storage/disk/test_lmdb_pages.py",
    "unit/storage/hints/test_hint_ledger.py",
    "unit/storage/hints/test_hint_repair.py",
    "unit/storage/test_chunks.py",
    "unit/storage/test_listings.py",
    "unit/storage/test_ranges.py",
)
"""Folders, files and functions in `CORE_PATHS` that run only in the full quick tier.

They repeat one scenario many times, or test corner cases and operations beyond the paper.
"""

REGULAR_CASES = {
    # These plant a bug and search for it, so they check the simulation rather than the store.
    "simulation/redis/test_flushes.py::test_planted_bug_fails_its_scenario": 1,
    "simulation/redis/test_planted_list_bugs.py": 1,
    "simulation/swarm/actors/test_actor_plans.py::test_wrong_rule_is_detected": 1,
    "simulation/swarm/bottlenecks/test_bottlenecks.py::test_planted_bug_is_detected": 1,
    "simulation/swarm/causal/test_causal.py::test_planted_bug_is_detected": 1,
    "simulation/swarm/conditions/test_consistent_worlds.py::test_planted_bug_is_detected": 1,
    "simulation/swarm/conditions/test_raced_keys.py::test_planted_bug_gives_two_winners": 1,
    "simulation/swarm/guards/test_guards.py::test_detects_misdirected_clients_on_slow_links": 1,
    "simulation/swarm/healing/test_healing.py::test_planted_bug": 1,
    "simulation/swarm/machines/test_machine_worlds.py::test_wrong_rule_is_detected": 1,
    "simulation/swarm/neighbours/test_neighbours.py::test_missing_safeguard_is_detected": 1,
    "simulation/swarm/object_transactions/test_planted_object_bugs.py": 1,
    "simulation/swarm/ordering/test_ordering_worlds.py::test_default_guarantee_is_violated": 1,
    "simulation/swarm/ordering/test_ordering_worlds.py::test_planted_group_bug_is_detected": 1,
    "simulation/swarm/outages/test_outages.py::test_planted_bug_violates_expected_invariant": 1,
    "simulation/swarm/test_planted_bugs.py": 4,
    "simulation/swarm/transactions/test_planted_transaction_bugs.py": 1,
    "simulation/swarm/updates/test_update_worlds.py::test_planted_bug_is_detected": 1,
    "simulation/swarm/watches/test_watches.py::test_planted_bug_is_detected": 1,
    "simulation/watches/test_rules.py::test_scenario_fails_without_its_rule": 1,
    "unit/core/chunks/test_twins.py::test_model_detects_planted_bug": 1,
    "unit/storage/test_chunks.py::test_random_schedules_detect_planted_bug": 1,
    # These check one rule with many inputs.
    "cluster/test_archives.py::test_dump_is_restored_intact": 3,
    "cluster/test_heavy_collections.py::test_redis_collection_requests_stay_within": 2,
    "cluster/test_http_proxies.py::test_updates_are_applied_at_most_once": 2,
    "demo/test_control_process.py::test_network_partition_works_when_the_standard_library": 1,
    "lab/test_own_settings.py::test_quorums_are_the_rows_of_the_map": 1,
    "simulation/requests/test_batch_task_equivalence.py::test_batches_and_tasks_return_and": 7,
    "simulation/swarm/bottlenecks/test_bottlenecks.py::test_repair_finishes_and_resurrects": 10,
    "simulation/swarm/onset/test_onset.py::test_requests_succeed_from_the_first_moment": 8,
    "simulation/swarm/ordering/test_ordering_worlds.py::test_commands_are_linearizable": 7,
    "simulation/swarm/watches/test_watches.py::test_watches_keep_their_guarantees_in_a_random": 1,
}
"""How many slow cases `.ci/run` runs of the tests whose IDs begin with each key.

The other cases count as `costly`, so every run of the thorough step includes all of them.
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
    is_left_to_ci = is_in_folders(path, *LEFT_TO_CI) or f"{file}::{function}" in LEFT_TO_CI
    is_listed = is_in_folders(path, *CORE_PATHS) or f"{file}::{function}" in CORE_PATHS
    return is_listed and not is_left_to_ci


@cache
def is_in_folders(path, *folders):
    return f"{path}/".startswith(tuple(f"{TESTS}/{folder}/" for folder in folders))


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


def spread_sample(cases, count):
    """Choose at most `count` cases at even intervals, beginning with the first."""
    return {cases[number * len(cases) // count] for number in range(count) if cases}


def cases_of_turn(function, cases, turn):
    """The cases of a test function to run: at least one, and each within `TURNS` turns."""
    step = min(TURNS, len(cases))
    return cases[(turn + crc32(function.encode())) % step :: step]
