"""Cached quorum rules agree with a tally of the same replies, on any route."""

from random import Random

from dynamo.core.cluster.ring import PreferenceList, Route, Slot
from dynamo.core.cluster.route_rules import (
    ALL_SLOTS,
    ANSWERS_MAX,
    BELOW_QUORUM,
    COMPLETE,
    LACKS_PRIMARIES,
    RULES_MAX,
    QuorumRules,
    evaluate_replies,
    slots_in,
)
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.quorums.tally import QuorumVerdict, ReadTally
from tests.search import sized

NODES = "abcdef"
W2 = WriteQuorum(n=3, w=2)


def route(old="abc", new="", down="", machines=None):
    primaries = (*dict.fromkeys([*old, *new]),)
    preference = PreferenceList(
        primaries=primaries,
        joining_replicas=primaries[len(old) :],
        joint_sets=(frozenset(old), frozenset(new)) if new else (),
        stand_ins=(*[node for node in NODES if node not in primaries],),
        slots=(*map(Slot, primaries),),
        machines=machines or {},
    )
    return Route(preference.sloppy_slots_among({*NODES, *old} - {*down}), preference, 1)


def random_route(rng):
    new, down = rng.sample(NODES, rng.choice([0, 0, 3, 4])), rng.sample(NODES, rng.randrange(5))
    machines = {node: rng.choice("xy") for node in NODES} if rng.random() < 0.3 else {}
    return route(rng.sample(NODES, rng.choice([2, 3, 3])), new, down, machines)


def test_stand_in_meets_the_quorum_but_not_the_majority_rule():
    rule = QuorumRules().rule_for(route(down="c"), W2)
    assert [*map(rule, [0b001, 0b101, 0b011])] == [BELOW_QUORUM, LACKS_PRIMARIES, COMPLETE]


def test_majority_rule_does_not_wait_for_primaries_that_are_down():
    assert QuorumRules().rule_for(route(down="bc"), W2)(0b011) is COMPLETE


def test_moving_partition_needs_a_quorum_in_both_replica_sets():
    rule = QuorumRules().rule_for(route(new="abd"), W2)
    assert [*map(rule, [0b0101, 0b1001, 0b0011, 0b1101])] == [
        BELOW_QUORUM,
        BELOW_QUORUM,
        COMPLETE,
        COMPLETE,
    ]


def test_shared_rule_matches_uncached_result():
    rng, rules = Random(1), QuorumRules()
    quorums = W2, WriteQuorum(n=3, w=1, node_confirms=2), WriteQuorum(n=3, w=3, pw=1)
    for _ in range(sized(1500, thorough=50_000)):
        drawn, quorum, mask = random_route(rng), rng.choice(quorums), rng.randrange(64)
        assert rules.rule_for(drawn, quorum)(mask) is evaluate_replies(drawn, quorum, mask)


def test_primaries_that_complete_a_read_also_meet_its_read_tally():
    rng, completed = Random(2), 0
    for _ in range(sized(500, thorough=20_000)):
        drawn, quorum = random_route(rng), ReadQuorum(n=3, r=rng.randint(1, 3), pr=rng.randrange(3))
        mask = sum(1 << at for at, slot in enumerate(drawn.slots) if not slot.stands_in_for)
        mask &= rng.randrange(64) | rng.randrange(64)
        if evaluate_replies(drawn, quorum, mask) is COMPLETE:
            tally = ReadTally(quorum, drawn.slots, drawn.preference.joint_sets, machines_max=0)
            for node, _ in slots_in(drawn, mask):
                rng.choice([tally.record_success, tally.record_not_found])(node)
            assert tally.verdict is QuorumVerdict.MET
            completed += 1
    assert completed > 50


def test_rule_for_64_replicas_is_lazy_and_bounded():
    rule = QuorumRules().rule_for(route([f"n{at}" for at in range(64)]), WriteQuorum(n=64, w=33))
    assert rule(ALL_SLOTS) is COMPLETE
    assert {*map(rule, range(2 * ANSWERS_MAX))} == {BELOW_QUORUM}
    assert rule.cache_info().currsize == ANSWERS_MAX


def test_rules_are_shared_until_the_cache_is_full():
    rules = QuorumRules()
    first = rules.rule_for(route("abc"), W2)
    assert rules.rule_for(route("fed"), W2) is first
    for number in range(RULES_MAX):
        rules.rule_for(route(), WriteQuorum(n=64, w=number % 64, pw=number // 64))
    assert rules.rule_for(route("abc"), W2) is not first
