"""The invariants of a restore, checked on the effective properties of random clusters."""

import random
from contextlib import suppress
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.buckets.property_rules import find_contradictions, known_property_names
from dynamo.core.buckets.quorum_checks import excessive_quorums
from dynamo.core.ids import Bucket
from dynamo.errors import BadRequest
from dynamo.features.dumps.rules.bucket_entries import bucket_entries_of
from dynamo.features.dumps.rules.buckets import plan_restore
from dynamo.features.dumps.rules.contents import KeySelection
from dynamo.features.dumps.rules.protections import keeps_siblings, was_reset
from tests.search import SEARCH, sized
from tests.unit.features.dumps.dump_samples import header_of

CASES_PER_SEED = 40
COUNTS = [1, 2, 3, 4, "one", "quorum", "all"]
FLAG = [False, True]
EVICTIONS = ["noeviction", "volatile-ttl", "allkeys-random"]
FAMILIES = [
    {"n_val": [1, 2, 3, 4, 5], **dict.fromkeys(["r", "w", "rw", "dw"], COUNTS)},
    {"n_val": [2, 4, 5], **dict.fromkeys(["pr", "pw", "node_confirms"], (0, *COUNTS))},
    {"ttl_s": [0, 5, 900], "ttl_jitter": [0, 0.5], "eviction": EVICTIONS},
    dict.fromkeys(["sloppy_quorum", "linearizable_reads", "notfound_ok", "basic_quorum"], FLAG),
    dict.fromkeys(["independent_keys", "linearizable_reads", "compression"], FLAG),
    dict.fromkeys(["allow_mult", "last_write_wins", "dvv_enabled"], FLAG),
    {"datatype": ["set", "hll"], "hll_precision": [10, 14], "consistent": FLAG, "write_once": FLAG},
    {
        **dict.fromkeys(["compression", "stat_tracked"], FLAG),
        **dict.fromkeys(["big_vclock", "old_vclock", "small_vclock", "young_vclock"], (7, 70)),
        **dict.fromkeys(["backend", "chash_keyfun", "linkfun", "owner"], ("a", "b")),
        **dict.fromkeys(["precommit", "postcommit"], ([], ["hook"])),
        "sync_on_write": ["one", "all"],
    },
]
"""The values of every property. Those that interact are grouped, so that they often coincide."""

each_seed = pytest.mark.parametrize("offset", range(sized(5, thorough=200)))


@dataclass
class Case:
    source: PropertyRegistry
    target: PropertyRegistry
    dumped: list[Bucket]
    occupied: set[Bucket]
    selection: KeySelection
    nodes: int = 5
    is_own: bool = False
    is_piped: bool = False


def new_cluster(defaults=None):
    return PropertyRegistry({}, defaults or {}, shows_built_in=True)


def with_properties(registry, name, given):
    if registry.properties_of(name):
        return registry.with_gossip_record(registry.change_gossip_record(name, given, "n1"))
    registry = registry.with_gossip_record(
        registry.type_creation_gossip_record(name.bucket_type, given, "n1")
    )
    return registry.with_gossip_record(
        registry.type_activation_gossip_record(name.bucket_type, "n1")
    )


def is_usable(registry):
    return not any(
        excessive_quorums(properties.everything)
        or find_contradictions(properties.everything, typed=name.bucket_type != b"default")
        for name, properties in registry.properties_in_use().items()
    )


def with_random_changes(rng, registry, names, values):
    for name in names:
        if name.bucket and not registry.properties_of(name):
            continue
        for _ in range(rng.randrange(3)):
            settings = rng.sample(sorted(values), rng.randint(1, min(len(values), 3)))
            given = {setting: rng.choice(values[setting]) for setting in settings}
            with suppress(BadRequest):
                changed = with_properties(registry, name, given)
                if is_usable(changed):
                    registry = changed
        if (
            name.bucket
            and rng.random() < 0.3
            and (reset := registry.reset_gossip_record(name, "n1"))
        ):
            registry = registry.with_gossip_record(reset)
    return registry


def random_case(rng, *, is_new=False):
    bucket_type = rng.choice([b"default", b"redis", b"custom"])
    names = [Bucket(bucket_type, name) for name in (b"", b"0", b"1", b"2", b"3")]
    its_type, *dumped, unrelated = names
    values = rng.choice(FAMILIES) | rng.choice([{}, rng.choice(FAMILIES)])
    source = with_random_changes(rng, new_cluster(), [its_type, *dumped], values)
    if not source.properties_of(its_type):
        source = with_properties(source, its_type, {})
    case = Case(source, new_cluster(), dumped, set(), KeySelection(), is_piped=rng.random() < 0.3)
    if rng.random() < 0.2:
        case.dumped = dumped[:1]
        case.selection = KeySelection(*dumped[0])
    may_have_keys = [unrelated]
    if not is_new:
        case.nodes = rng.choice([2, 3, 5, 5, 5])
        case.is_own = rng.random() < 0.2
        defaults = rng.choice([{}, {}, {"r": 2, "w": 2}, {"ttl_s": 5, "eviction": EVICTIONS[2]}])
        start = source if case.is_own else new_cluster(defaults)
        case.target = with_random_changes(rng, start, names, values)
        may_have_keys += dumped
    if case.target.properties_of(its_type) and rng.random() < 0.8:
        count = rng.randint(1, len(may_have_keys))
        case.occupied = {its_type, *rng.sample(may_have_keys, count)}
    return case


def random_cases(offset, **options):
    rng = random.Random(SEARCH.seed + offset)
    return [random_case(rng, **options) for _ in range(CASES_PER_SEED)]


def restore(case):
    """Prepare the target as the command does. Returns it, and the buckets that receive keys."""
    entries = bucket_entries_of(case.source, case.selection)
    header = replace(header_of(entries), selection=case.selection)
    registry = case.target
    occupied = set(case.occupied)
    restored = []
    requests = [[], *([name] for name in case.dumped)] if case.is_piped else [case.dumped]
    for buckets in requests:
        plan = plan_restore(
            header,
            registry,
            nodes=case.nodes,
            n_val=3,
            keep_properties=False,
            is_own=case.is_own,
            occupied=occupied,
            with_keys=buckets,
        )
        if plan.conflicts:
            break
        for name, given in plan.missing.items():
            registry = with_properties(registry, name, given)
        if case.dumped[0].bucket_type not in plan.per_bucket:
            return registry, case.dumped
        restored += buckets
        for name in buckets:
            occupied |= {name, Bucket(name.bucket_type, b"")}
    return registry, restored


def strengths(properties):
    """What a bucket's requests guarantee. A higher value is stronger."""
    read = properties.read_quorum()
    write = properties.write_quorum()
    delete_read, delete_write = properties.delete_quorums()
    return {
        "replicas": read.n,
        "read replies": read.r,
        "read primaries": read.pr,
        "required copies": write.required_acks,
        "awaited copies": write.awaited_acks,
        "write primaries": write.pw,
        "machines": write.node_confirms,
        "replies before a delete": delete_read.r,
        "tombstone copies": delete_write.required_acks,
        "reads see writes": read.r + write.required_acks > read.n,
        "reads see deletes": read.r + delete_write.required_acks > read.n,
        "deletes see writes": delete_read.r + write.required_acks > read.n,
        "primaries overlap": read.pr + write.pw > read.n,
        "strict": not write.sloppy,
        "waits for a value": not read.notfound_ok,
        "asks every replica": not (read.notfound_ok or read.basic_quorum),
        "linearizable reads": properties.linearizable_reads is not False,
        "ordered keys": not properties.independent_keys,
        "consistent": properties.consistent,
        "conflicts": ["LAST_WRITE_WINS", "LATEST", "CAUSAL", "SIBLINGS"].index(
            properties.conflicts.name
        ),
        "lifetime": properties.default_lifetime.ttl_s or float("inf"),
        "jitter": -properties.default_lifetime.jitter,
        "eviction": -EVICTIONS.index(properties.eviction),
        "precision": properties.everything.get("hll_precision", 0),
    }


def test_cases_cover_every_property():
    placing = {"group_separator"}  # `tests/simulation/backup/test_grouped_types.py` covers it
    assert known_property_names().difference(*FAMILIES, placing) == {"active", "claimant"}


@each_seed
def test_restore_never_weakens_an_occupied_bucket(offset):
    for case in random_cases(offset):
        registry, _ = restore(case)
        for name in case.occupied:
            before = case.target.properties_of(name)
            after = registry.properties_of(name)
            old = strengths(before)
            assert not [key for key, value in strengths(after).items() if value < old[key]]
            assert after.datatype == before.datatype


@each_seed
def test_restored_keys_keep_their_exemptions(offset):
    for case in random_cases(offset):
        registry, restored = restore(case)
        for name in restored:
            dumped = case.source.properties_of(name)
            after = registry.properties_of(name)
            exposed = set()
            if after.default_lifetime.ttl_s and dumped.everything.get("ttl_s") == 0:
                exposed.add("ttl_s")
            if EVICTIONS.index(after.eviction) > EVICTIONS.index(dumped.eviction):
                exposed.add("eviction")
            if name in case.occupied:  # a live bucket keeps a policy that the dump never mentions
                exposed.intersection_update(dumped.everything)
            assert exposed <= set(case.target.stored_changes(name))


@each_seed
def test_new_cluster_gives_dumped_buckets_their_original_properties(offset):
    for case in random_cases(offset, is_new=True):
        registry, restored = restore(case)
        assert restored == case.dumped
        for name in restored:
            after = registry.properties_of(name)
            dumped = case.source.properties_of(name)
            unless_set = {"consistent": False}
            assert unless_set | after.everything == unless_set | dumped.everything
            assert (after.rw, after.dw_is_set) == (dumped.rw, dumped.dw_is_set)


@each_seed
def test_reset_bucket_is_restored_only_if_it_keeps_siblings_as_in_the_dump(offset):
    for case in random_cases(offset):
        registry, restored = restore(case)
        for name in restored:
            if was_reset(name, case.target):
                dumped = case.source.properties_of(name).everything
                after = registry.properties_of(name).everything
                assert keeps_siblings(after) == keeps_siblings(dumped)


@pytest.mark.parametrize(
    ("source", "target", "is_refused"),
    [
        (new_cluster({"allow_mult": False}), new_cluster({"allow_mult": False}), False),
        (new_cluster(), new_cluster(), False),
        (new_cluster({"allow_mult": False}), new_cluster(), False),
        (new_cluster(), new_cluster({"allow_mult": False}), True),
    ],
)
def test_restore_is_refused_only_if_it_would_hide_conflicts(source, target, is_refused):
    header = header_of(bucket_entries_of(source, KeySelection()))
    plan = plan_restore(header, target, nodes=3, n_val=3, keep_properties=False)
    assert (bool(plan.conflicts), plan.missing) == (is_refused, {})


@pytest.mark.parametrize("has_keys", [False, True])
def test_explicit_latest_policy_is_restored_only_to_an_empty_bucket(has_keys):
    name = Bucket(b"default", b"b")
    source = with_properties(new_cluster(), name, {"allow_mult": False})
    occupied = {name, Bucket(b"default", b"")} if has_keys else set()
    registry, restored = restore(Case(source, new_cluster(), [name], occupied, KeySelection()))
    assert restored == [name]
    assert registry.properties_of(name).conflict_policy == ("causal" if has_keys else "latest")
