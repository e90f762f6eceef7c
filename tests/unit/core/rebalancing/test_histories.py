"""Random placement histories meet the assumptions of the proof in `core/cluster/placement.py`."""

import contextlib
import random
from dataclasses import astuple, replace

import pytest

from dynamo.core.cluster.placement import PlacementRole, decode_placement
from dynamo.core.cluster.replica_counts import (
    NVals,
    ReplicaCountOverrides,
    lookup_by_bucket_or_type,
)
from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import Bucket, encode_bucket, type_prefix
from dynamo.core.rebalancing import next_placement as due_module
from dynamo.core.rebalancing import transitions, waves
from dynamo.core.rebalancing.changes import MembershipChanges, planned_placement
from dynamo.core.rebalancing.next_placement import next_automatic_placement
from dynamo.core.rebalancing.report import preview_of, rebalance_status_of
from dynamo.errors import BadRequest
from tests.unit.core.rebalancing.clusters import (
    BUCKET,
    N_IS_3,
    SEAT,
    TYPE,
    initial_placement,
    surveyed,
)
from tests.unit.core.rebalancing.sizes import seeds

PARTITIONS = range(8)
LATE_TYPE, LATE_BUCKET = type_prefix(b"late"), encode_bucket(Bucket(b"late", b"b"))
BUCKETS = BUCKET, encode_bucket(Bucket(b"default", b"other")), LATE_BUCKET


@pytest.fixture(autouse=True)
def waves_of_one_copy(monkeypatch):
    monkeypatch.setattr(waves, "WAVE_COPIES_MIN", 1)


def sets_of(placement, n_vals):
    """The old and the new set of each bucket and partition, on a node with these properties."""
    ring = Ring(len(PARTITIONS), placement)
    overrides = ReplicaCountOverrides(placement.counts, n_vals, is_moving=bool(placement.resizing))
    sets = {}
    for bucket in BUCKETS:
        if n := lookup_by_bucket_or_type(n_vals.now, bucket):
            for partition in PARTITIONS:
                preference = ring.preference_list(
                    partition, n, overrides.override_for(bucket + b"k", n)
                )
                sets[bucket, partition] = (
                    preference.joint_sets or (frozenset(preference.primaries),) * 2
                )
    return sets


class History:
    """A cluster that undergoes random events. Every epoch is checked."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.zones = self.rng.choice(["a", "ab", "abcd"])
        self.now = initial_placement(self.rng.randint(1, 6), self.zones, len(PARTITIONS))
        self.n_vals = [N_IS_3]
        self.removed = set()
        self.wave_bytes_max = self.rng.choice([1, waves.WAVE_BYTES_MAX])

    def run(self):
        events = self.steer, self.plan, self.give_up, self.remove, self.set_n_val
        for event in self.rng.choices(events, (10, 6, 2, 1, 3), k=50):
            event()
        for _ in range(20):
            if not self.follow(self.survey(copied=PARTITIONS)):
                return self.now
        raise AssertionError("something is always due")

    def some(self, things, fraction):
        return [thing for thing in sorted(things) if self.rng.random() < fraction]

    def survey(self, **how):
        dismissed = {
            node: {"is_empty": True}
            for node, seat in self.now.members.items()
            if seat.state is PlacementRole.LEAVES and node not in self.now.replica_nodes
        }
        return surveyed(self.now, removed=self.removed, **dismissed, **how)

    def stranger(self):
        return {f"s{self.now.epoch}": {"seat": SEAT._replace(zone=self.rng.choice(self.zones))}}

    def steer(self):
        silent = self.some(self.now.members, 0.1)
        copied = self.some(PARTITIONS, self.rng.choice([0.5, 1]))
        strangers = self.stranger() if self.rng.random() < 0.15 else {}
        self.follow(self.survey(silent=silent, copied=copied, **strangers))

    def follow(self, survey):
        overdue = self.now.joining_members - survey.progress_by_node.keys()
        after = next_automatic_placement(
            survey,
            self.n_vals[-1],
            may_admit=True,
            may_switch_some=True,
            overdue=overdue,
            wave_bytes_max=self.wave_bytes_max,
        )
        if after is not None:
            self.decide(after, survey)
        return after

    def plan(self):
        rng, [new] = self.rng, self.stranger()
        one, other = rng.choices(sorted(self.now.members), k=2)
        wishes = {
            "join": [rng.choice([new, other])],
            "leave": [other],
            "dead": [one],
            "replace": {one: rng.choice([new, other])},
            "weight": {other: rng.randint(1, 4)},
            "zone": {other: rng.choice(self.zones)},
        }
        changes = MembershipChanges(**dict(rng.sample([*wishes.items()], rng.randint(1, 2))))
        survey = self.survey(silent=changes.dead or self.some([one], 0.5), **self.stranger())
        with contextlib.suppress(BadRequest):
            after = planned_placement(changes, survey)
            self.decide(waves.split_into_waves(after, survey, self.wave_bytes_max), survey)

    def give_up(self):
        if self.now.targets:
            self.decide(transitions.abort_moves(self.now), self.survey())

    def remove(self):
        if len(alive := self.now.voters - self.removed - self.now.departed_members) > 1:
            self.removed.add(self.rng.choice(sorted(alive)))

    def set_n_val(self):
        now, initial = self.n_vals[-1]
        prefix, n = self.rng.choice([TYPE, BUCKET, LATE_TYPE, LATE_BUCKET]), self.rng.randint(1, 5)
        if prefix.startswith(LATE_TYPE) and LATE_TYPE not in initial:
            prefix, initial = LATE_TYPE, initial | {LATE_TYPE: n}
        self.n_vals.append(NVals(now | {prefix: n}, initial))

    def decide(self, after, survey):
        before, self.now = self.now, after
        assert after.epoch == before.epoch + 1
        assert astuple(decode_placement(after.to_gossip_record())) == astuple(after)
        assert before.departed_members.isdisjoint(after.members.keys() - after.departed_members), (
            "the dead stay dead"
        )
        assert (
            rebalance_status_of(survey).copies_moving
            <= preview_of("", before, survey.progress_by_node).copies_moving
        )

        earlier, later = sets_of(before, self.n_vals[-1]), sets_of(after, self.n_vals[-1])
        behind = sets_of(after, self.rng.choice(self.n_vals))
        assert behind.items() <= later.items(), "old properties give the same sets"
        for (bucket, partition), (old, new) in earlier.items():
            sets = later[bucket, partition]
            assert after.changed[partition] in (before.changed[partition], after.epoch)
            if sets != (old, new):
                assert after.changed[partition] == after.epoch, "other sets are another stage"
            if sets[0] != old:
                assert sets == (new, new), "neighbours share a set"
                assert all(partition in survey.progress_by_node[node].copied for node in new), (
                    "compared first"
                )


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(30))
def test_random_membership_history_preserves_invariants(seed):
    history = History(seed)
    end, n_vals = history.run(), history.n_vals[-1]
    assert not end.targets
    assert end.replica_nodes <= end.staying_members - history.removed
    assert {seat.state for seat in end.members.values()} <= {
        PlacementRole.STAYS,
        PlacementRole.WAITS,
    }
    assert {*map(len, end.replicas)} == {min(max(n_vals.now.values()), len(end.staying_members))}
    assert not ReplicaCountOverrides(end.counts, n_vals, is_moving=False).is_changing


@pytest.mark.parametrize(
    ("step", "flaw", "broken"),
    [
        ("finish_moves", lambda before, _: {"changed": before.changed}, "another stage"),
        ("begin_n_val_change", lambda *_: {"resizing": frozenset()}, "share a set"),
        ("begin_rebalance", lambda _, after: {"replicas": after.target_replicas}, "share a set"),
    ],
)
def test_random_histories_detect_faulty_transition(monkeypatch, step, flaw, broken):
    right = getattr(transitions, step)

    def wrong(before, *arguments):
        after = right(before, *arguments)
        return replace(after, **flaw(before, after))

    monkeypatch.setattr(transitions, step, wrong)
    with pytest.raises(AssertionError, match=broken):
        all(History(seed).run() for seed in range(10))


def test_random_histories_detect_wave_that_does_not_update_partition_epoch(monkeypatch):
    def wrong(after, survey, bytes_max):
        return replace(waves.split_into_waves(after, survey, bytes_max), changed=after.changed)

    monkeypatch.setattr(due_module, "split_into_waves", wrong)
    with pytest.raises(AssertionError, match="another stage"):
        all(History(seed).run() for seed in range(10))
