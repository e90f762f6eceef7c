"""The experiment and the rule that must detect each planted bug in the chaos lab."""

from chaos.checkers.rules import (
    consistent_buckets,
    copies,
    datatypes,
    expiry,
    integrity,
    lists,
    lost_writes,
    primaries,
    redis_clients,
    resurrection,
    sessions,
    transfers,
)
from chaos.experiments.catalogue import after_healing
from chaos.experiments.measurements import tombstones

PREDICTED = "measurements match the predictions"
LOST = lost_writes.RULE.name
OVERLAP = "with strict quorums and R + W > N, no read misses an acknowledged write"
SIBLINGS = "siblings are exactly the writes that were not overwritten"
EQUAL = "replicas converge after the load stops"
REFUSED = "a rejected write is never visible"

FOUND_BY = {
    "acknowledges_before_commit": ("kill-storm", LOST),
    "answers_reads_from_one_replica": ("quorum-is-not-atomic", OVERLAP),
    "batch_hides_failed_writes": ("bad-disks", copies.WRITES_ARE_ON_W_NODES.name),
    "bulk_writes_hide_failures": ("contention", copies.WRITES_ARE_ON_W_NODES.name),
    "calls_timeouts_definite": ("half-split", REFUSED),
    "checkpoint_moves_the_position_first": ("timed-kills", LOST),
    "checks_conditions_after_writing": ("baseline", REFUSED),
    "compares_counts_of_keys": ("lost-disk", EQUAL),
    "counters_merge_to_the_older": ("data-types", datatypes.RULE.name),
    "counts_its_own_vote_twice": ("quorum-is-not-atomic", OVERLAP),
    "counts_stand_ins_as_primaries": ("half-split", primaries.RULE.name),
    "counts_stand_ins_in_strict_mode": ("half-split", PREDICTED),
    "creation_checks_then_writes": ("consistent", consistent_buckets.RULE.name),
    "cuts_long_values": ("baseline", "every value read was written to that key"),
    "dates_writes_by_the_second": ("wrong-clock", PREDICTED),
    "delivers_hints_to_a_neighbour": ("hinted-handoff", EQUAL),
    "denies_one_key_in_20": (
        "half-split",
        "final reads through every node match the replicas",
    ),
    "detached_write_replaces_its_siblings": ("cart", LOST),
    "drops_by_time": ("expiry", resurrection.RULE.name),
    "drops_every_500th_write": ("baseline", LOST),
    "drops_hints_before_they_are_confirmed": ("hinted-handoff", EQUAL),
    "drops_old_copies_when_the_move_begins": (
        "stalled-move",
        copies.REBALANCING_KEEPS_REPLICAS.name,
    ),
    "every_fifth_apply_is_empty": ("transactions", transfers.TOTAL_IS_CONSTANT.name),
    "every_fifth_commit_omits_a_write": ("bank", transfers.TOTAL_IS_CONSTANT.name),
    "failed_updates_claim_no_effect": ("contention", REFUSED),
    "forgets_the_context_of_a_delete": (
        "deletes",
        resurrection.RULE.name,
    ),
    "collects_tombstones_early": ("deletes", tombstones.COLLECTION_WAITS_FOR_PRIMARIES.name),
    "gossip_revives_the_removed": ("removed-node", "a removed node stays removed"),
    "hedge_answers_with_what_it_has": ("quorum-is-not-atomic", OVERLAP),
    "hints_lose_metadata": ("lost-zone", integrity.RULE.name),
    "ignores_contexts": ("cart", SIBLINGS),
    "joint_quorum_counts_the_union": ("growth-in-split", OVERLAP),
    "keeps_hints_in_memory": (
        "hinted-handoff",
        "hints survive a crash of the node that holds them",
    ),
    "knows_nothing_after_a_restart": ("kill-storm", OVERLAP),
    "lists_ask_one_replica": ("many-keys", lists.RULE.name),
    "merges_by_wall_clock": ("siblings-or-clocks", LOST),
    "never_compares_the_last_partition": ("lost-disk", EQUAL),
    "never_flushes": ("power-cut", LOST),
    "own_copy_ignored": ("contention", expiry.LEASE_HAS_ONE_HOLDER.name),
    "batches_ignore_clock_replicas": ("contention", redis_clients.RULE.name),
    "prunes_long_clocks": ("kill-storm", resurrection.RULE.name),
    "repairs_with_the_older_state": (
        "read-repair",
        "a single read repairs all replicas of its key",
    ),
    "replay_drops_the_last_frame": ("timed-kills", LOST),
    "reuses_dots_after_a_restart": ("lost-memory", LOST),
    "tokens_are_ignored": ("contention", sessions.RULE.name),
    "trusts_its_own_clock": ("expiry", expiry.VALUES_EXPIRE_ON_TIME.name),
    "waits_only_for_the_coordinators_copy": ("after-healing", after_healing.READS_ARE_FRESH.name),
}
"""Bug, the experiment that finds it, and a rule that then does not hold."""

FOUND_BY_SOAK = {
    "loose_locks_need_no_majority": redis_clients.RULE.name,
    "queries_find_expired_values": lists.RULE.name,
    "shortest_ttl_counts": expiry.LONGEST_TTL_WINS.name,
}
SOAK_SEED, SOAK_S = 27490, 20
"""This soak begins with a long split, and has the loads that these rules need."""
