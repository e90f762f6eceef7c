"""One world of the swarm from its birth to the judgement.

trouble    clients and troubles go on
calm       links are healed, machines run, clocks are right
quiet      nobody reads or writes; what the nodes do among themselves must suffice to make all
           replicas byte-identical, trees equal, hints none and all accounted for
judgement  the rules of `checks` and `newest`, on what replicas hold; reads through every node
           say the same; enough requests were answered (`service`)
collection tombstones and expired keys go, and the judgement is the same
sides      in some worlds, nodes are then removed on both sides of a split
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace

from chaos.simulation.world import EPOCH_MS, World, until
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import Bucket, Key, NodeId
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum
from dynamo.core.versioning.siblings import EMPTY, Siblings
from tests.simulation.support.accidents import Accidents
from tests.simulation.support.asking import get, key_of, seen_in, shown_in
from tests.simulation.support.calm import request_with_retries
from tests.simulation.support.checks import Outcome, Violation, check
from tests.simulation.support.chunks import lasting_wrong_chunks
from tests.simulation.support.copies import (
    convergence_problems,
    copies_by_node,
    hint_accounting_errors,
    misplaced_copies,
    only_copy_is_damaged,
    primaries,
    tombstones,
    wrong_trees,
)
from tests.simulation.support.full_disks import FULL_IN_MOVE
from tests.simulation.support.redis_clients import SLIDING, RedisClients
from tests.simulation.support.reshaping import Reshaper, leftover_data
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import BOTH_SIDES, remove_on_both_sides
from tests.simulation.swarm.cluster.datatypes import DatatypeClients
from tests.simulation.swarm.cluster.history import History
from tests.simulation.swarm.cluster.index_clients import Seekers
from tests.simulation.swarm.cluster.last_write_wins_checks import check_newest
from tests.simulation.swarm.cluster.nemesis import DISKS, LOSSES, SHORT, Nemesis
from tests.simulation.swarm.cluster.operators import Operators
from tests.simulation.swarm.cluster.plans import QUEUED_BYTES_MAX, Plan
from tests.simulation.swarm.cluster.script_clients import ScriptClients
from tests.simulation.swarm.cluster.ttl_clients import Visitors
from tests.simulation.swarm.cluster.workload import CHANGING, Client
from tests.simulation.swarm.conditions.consistent_keys import CONSISTENT
from tests.simulation.swarm.conditions.races import RACE_TYPES
from tests.simulation.swarm.engine.result import Result

QUIET_S_MAX = 120.0
"""How long replicas may take to be equal again when all is well, with nobody reading."""

LOOK_S = 1.0

COLLECTED_S_MIN = 40.0
COLLECTED_IN = 20
"""Tombstones may take so many seconds, and so many times `stragglers_s_max`: three looks with three
times that between them, and the same again for what only became one at the end of the quiet."""

BAD_DISK_ERRORS = frozenset(
    {
        "failed to store a write",
        "a fact could not be written down",
        "failed to delete a delivered hint",
        "failed to read the local copy",
    }
)
"""What nodes may complain of in a world with bad disks, or with too many writes for them."""


def run_plan(seed: int, plan: Plan, *, keep_all: bool = False) -> Result:
    """Run the world of a plan, and judge it. The seed decides all that the plan leaves open.

    Raises:
        Exception: something failed that is no rule of the checks; its notes hold the trace.
    """
    options = replace(plan.options, keep_all=keep_all)
    small_queue = options.settings.queued_bytes_max <= QUEUED_BYTES_MAX
    bad_disks = small_queue or {*DISKS, *LOSSES, FULL_IN_MOVE, SHORT} & set(plan.troubles.kinds)
    excused = BAD_DISK_ERRORS if bad_disks else frozenset[str]()
    if "scan" in plan.commands.styles:  # a node that has just joined may not list yet
        excused |= {"key listing failed"}
    if plan.has_losses and plan.keys and "rot" in plan.keys.events:
        excused |= {"damaged chunk detected", "discarding damaged copy of a large collection"}
    excused = excused.union(*(feature.excused for feature in plan.features))
    return in_world(
        seed, options, lambda world: run_plan_in_world(world, seed, plan), excused=excused
    )


async def run_plan_in_world(world: World, seed: int, plan: Plan) -> Result:
    """`run_plan`, in a world that the caller has made."""

    def held_in_the_end(name: str) -> Siblings:
        return _held_by_replicas(world, name, _n_of(world, plan, key_of(name)))

    world.trace.note_readable_event(f"{plan.troubles}, {plan.reshapes}, {plan.keys}")
    await world.start_all()
    history = History(
        world.loop.time, copies_may_go=plan.has_losses, losses_are_noticed=plan.losses_are_noticed
    )
    nemesis = Nemesis(world, plan.troubles)
    operators = Operators(world, plan.changes, copies_may_go=plan.has_losses)
    reshaper = Reshaper(world, plan.reshapes, nemesis, plan.troubles.loser)
    visitors = Visitors(world, plan.visits, copies_may_go=plan.has_losses)
    datatypes = DatatypeClients(world, plan)
    quorums_meet = not plan.has_losses or plan.losses_are_noticed
    seekers = Seekers(world, plan.sought_keys, quorums_meet=quorums_meet)
    commands = RedisClients(world, plan.commands)
    scripts = ScriptClients(world, plan.commands)
    features = [feature(world, plan) for feature in plan.features]
    for feature in features:
        await feature.prepare()
    mistakes = [kind for kind in plan.accidents if kind != BOTH_SIDES]
    accidents = Accidents(world, mistakes, plan.troubles.loser, plan.mix.keys)
    until_s = world.loop.time() + plan.trouble_s
    async with asyncio.TaskGroup() as group:
        group.create_task(nemesis.run(until_s))
        group.create_task(reshaper.run(until_s))
        group.create_task(visitors.run(until_s))
        group.create_task(datatypes.run(until_s))
        group.create_task(seekers.run(until_s))
        group.create_task(commands.run(until_s))
        group.create_task(scripts.run(until_s))
        group.create_task(accidents.run(until_s))
        for feature in features:
            group.create_task(feature.run(until_s))
        if plan.changes.bucket_types:
            group.create_task(operators.run(until_s))
        for number in range(plan.mix.clients):
            client = Client(world, f"c{number + 1}", plan.mix, history)
            group.create_task(client.run(until_s))
    await world.end_faults()
    await accidents.finish()
    assert not accidents.wrongs(), accidents.wrongs()
    await reshaper.finish()
    await world.wait_until_healthy()
    of_redis = commands.keys + scripts.keys + [key for one in features for key in one.keys]
    violations = await _quiet(world, plan, of_redis) or await _judge(world, plan, history)
    violations = history.violations + operators.broken_rules() + _of_moves(world, plan) + violations
    violations = visitors.violations + (violations or visitors.broken_rules())
    violations = violations or datatypes.broken_rules(held_in_the_end)
    violations = violations or await seekers.broken_rules()
    violations = violations or await commands.broken_rules() or await scripts.broken_rules()
    for feature in () if violations else features:
        await feature.judge()
        violations += feature.violations
    if plan.options.settings.queued_bytes_max > QUEUED_BYTES_MAX:  # or it is overloaded
        violations = violations or world.service.broken_rules()
    if not violations and plan.options.settings.tombstone_collection:
        violations = await _collected(world, plan, visitors, of_redis)
        violations = violations or await _judge(world, plan, history)
        violations += visitors.broken_rules() + datatypes.broken_rules(held_in_the_end)
        for feature in () if violations else features:
            await feature.judge_collected()
            violations += feature.violations
    violations = violations or await lasting_wrong_chunks(world)
    if not violations and BOTH_SIDES in plan.accidents:
        wrongs = await remove_on_both_sides(world, map(key_of, plan.mix.keys))
        violations = [Violation(rule="sides", key="*", text=text) for text in wrongs]
        accidents.counts[f"accident {BOTH_SIDES}"] += 1
    violations = violations or world.stalls.broken_rules()
    for violation in violations:
        world.trace.note_readable_event(str(violation))
    return Result.of(
        world,
        violations=violations,
        seen=_seen(world, history, nemesis)
        + _changes_seen(operators)
        + reshaper.counts
        + visitors.counts
        + datatypes.counts
        + seekers.counts
        + commands.counts
        + scripts.counts
        + sum((feature.counts for feature in features), Counter())
        + accidents.counts
        + world.service.counts,
        troubles=nemesis.counts.total(),
    )


def _seen(world: World, history: History, nemesis: Nemesis) -> Counter[str]:
    """What happened in this world, by names that `test_swarm` asks for."""
    seen = world.sum_counters()
    seen.update({f"trouble {kind}": count for kind, count in nemesis.counts.items()})
    seen.update({f"writes {outcome.value}": history.count(outcome) for outcome in Outcome})
    seen.update({f"refused {error}": count for error, count in history.refusals.items()})
    seen["bulk keys"] = history.bulk_keys
    seen["reads"] = len(history.reads)
    seen["siblings"] = sum(len(read.values) > 1 for read in history.reads)
    seen["deletes"] = sum(write.deletes for write in history.writes)
    for node in world.running_nodes():
        ledger = node.stores.hints.counts._asdict()  # durable, so the dead count as well
        seen.update({f"hints_{name}": count for name, count in ledger.items()})
    return seen


def _changes_seen(operators: Operators) -> Counter[str]:
    made = operators.history
    return Counter({f"changes {outcome.value}": made.count(outcome) for outcome in Outcome})


# -- waiting -------------------------------------------------------------------------------------


async def _quiet(world: World, plan: Plan, further: list[Key]) -> list[Violation]:
    """Wait until nothing is left to do; what still is when there was time enough."""
    keys = [key_of(name) for name in (*plan.mix.keys, *plan.visits.keys, *plan.datatype_keys)]
    keys += map(key_of, plan.sought_keys)
    return await _nothing_left(
        "unsettled", lambda: _unquiet(world, keys + further, plan), QUIET_S_MAX
    )


def _unquiet(world: World, keys: Sequence[Key], plan: Plan) -> list[str]:
    """What nodes have not brought to an end among themselves."""
    by_n: dict[int, list[Key]] = {plan.n: []}
    for key in keys:
        by_n.setdefault(_n_of(world, plan, key), []).append(key)
    return (
        world.describe_disagreements()
        + [
            text
            for look in (convergence_problems, misplaced_copies, wrong_trees)
            for n, some in by_n.items()
            for text in look(world, some, n)
        ]
        + hint_accounting_errors(world)
        + [
            f"{node.view.me} has no vote yet"
            for node in world.running_nodes()
            if not node.stores.refill.has_all_data
        ]
    )


def _n_of(world: World, plan: Plan, key: Key) -> int:
    """The `n_val` of a key in the end."""
    own_n_val = ("default", "redis", *SLIDING, CONSISTENT, *RACE_TYPES)
    if not plan.mix.follows_n_val and key.bucket_type.decode() not in own_n_val:
        return plan.n
    return (
        next(world.running_nodes())
        .properties.properties_of(Bucket(key.bucket_type, key.bucket))
        .n_val
    )


async def _collected(
    world: World, plan: Plan, visitors: Visitors, further: list[Key]
) -> list[Violation]:
    """Wait until dead keys are gone, and all is quiet again; what is not in time."""
    keys = [key_of(name) for name in plan.mix.keys]
    within_s = COLLECTED_S_MIN + COLLECTED_IN * plan.options.cluster.stragglers_s_max
    now_ms = EPOCH_MS + int(1000 * world.true_time_s())
    left = await _nothing_left(
        "uncollected", lambda: tombstones(world, keys) + visitors.dead(now_ms), within_s
    )
    return left or await _quiet(world, plan, further)


async def _nothing_left(
    rule: str, look: Callable[[], list[str]], within_s: float
) -> list[Violation]:
    try:
        await until(lambda: not look(), within_s=within_s, every_s=LOOK_S)
    except TimeoutError:
        return [Violation(rule=rule, key="*", text=text) for text in look()]
    return []


# -- judging -------------------------------------------------------------------------------------


def _of_moves(world: World, plan: Plan) -> list[Violation]:
    forks = [epoch for (_, epoch), known in world.placements.items() if len(known) > 1]
    left = leftover_data(world, plan.troubles.loser)
    return [
        *(Violation(rule="fork", key="*", text=f"two placements of epoch {at}") for at in forks),
        *(Violation(rule="left", key="*", text=text) for text in left),
    ]


async def _judge(world: World, plan: Plan, history: History) -> list[Violation]:
    """The rules, on what replicas hold, and whether every node answers just that."""
    ns = {name: _n_of(world, plan, key_of(name)) for name in plan.mix.keys}
    final = {name: _held_by_replicas(world, name, n) for name, n in ns.items()}
    policies = {name: _conflicts(world, name) for name in final}
    shown = {name: shown_in(state, policies[name]) for name, state in final.items()}
    violations = _broken_rules(history, final, shown, policies)
    for name, values in shown.items():
        for node in world.names:
            state = await _read(world, node, key_of(name), ns[name])
            if state is None or shown_in(state, policies[name]) != values:
                returned = "nothing in time" if state is None else sorted(seen_in(state).values)
                text = f"replicas hold {sorted(values)}, and {node} answers {returned}"
                violations.append(Violation(rule="answers", key=name, text=text))
    return violations


def _broken_rules(
    history: History,
    final: dict[str, Siblings],
    shown: dict[str, frozenset[str]],
    policies: dict[str, Conflicts],
) -> list[Violation]:
    """Those of buckets that have always kept siblings, and those of the others."""
    siblings = {
        name
        for name, policy in policies.items()
        if policy is Conflicts.SIBLINGS and not name.startswith(CHANGING)
    }
    newest = policies.keys() - siblings
    kept = {name: seen_in(state).values for name, state in final.items() if name in newest}
    writes, may_go = history.writes, history.copies_may_go
    return check(
        [write for write in writes if write.key in siblings],
        [read for read in history.reads if read.key in siblings],
        {name: values for name, values in shown.items() if name in siblings},
        copies_may_go=may_go,
    ) + check_newest(
        [write for write in writes if write.key in newest],
        [read for read in history.reads if read.key in newest],
        kept,
        shown,
        copies_may_go=may_go,
        changing={name for name in newest if name.startswith(CHANGING)},
        with_siblings={name for name in newest if policies[name] is Conflicts.SIBLINGS},
    )


def _conflicts(world: World, name: str) -> Conflicts:
    """How a key's bucket treats them; all nodes know the same by now."""
    bucket_type, bucket, _ = key_of(name)
    properties = next(world.running_nodes()).properties.properties_of(Bucket(bucket_type, bucket))
    assert properties is not None, name
    return properties.conflicts


def _held_by_replicas(world: World, name: str, n: int) -> Siblings:
    """What a key's first primary holds; all hold the same by now."""
    key = key_of(name)
    [first, *_] = primaries(next(world.running_nodes()), key, n)
    state = copies_by_node(world, key)[first][0]
    return decode_siblings(state) if state else EMPTY


async def _read(world: World, node: NodeId, key: Key, n: int) -> Siblings | None:
    """What all primaries know together; None if one is too slow again and again."""
    r = min(n, len(world.names))  # n_val may have been raised while members left
    r -= only_copy_is_damaged(world, key, n)  # that primary fails reads until the key is written
    quorum = ReadQuorum(n=n, r=r, pr=r, sloppy=False)
    what = f"a read of {key.key.decode()} at {node}"
    return await request_with_retries(world, what, lambda: get(world, node, key, quorum))
