"""Ranges with values, compared with a sorted model.

Each world has random writes, siblings, deletes and expiries, some of which a stopped node misses.
Its ranges have random bounds, directions and page sizes, and each page comes from a random node.
"""

import asyncio
import random
from collections import defaultdict
from contextlib import ExitStack
from dataclasses import replace
from typing import NamedTuple
from unittest.mock import patch

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.api import ranges
from dynamo.api.ranges import RangeRequest
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.ids import Bucket, Key
from dynamo.core.queries.query import Bounds
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import join_contexts
from dynamo.node.coverage import queries, query_answers
from dynamo.node.requests.scope import RequestScope
from dynamo.settings.schema import ClusterConfig
from tests.planted import query_bugs
from tests.search import sized
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

BUCKET = Bucket(b"siblings", b"b")
CLUSTER = ClusterConfig(bucket_types={"siblings": {"allow_mult": True}})
PIECES = (b"\0", b"\1", b"a", b"b", b"\xff", b"x" * 480, b"x" * 500)  # long ones are cut on disk
TERMS = {
    "n_int": (-(2**70), -256, -1, 0, 9, 10, 256),
    "t_bin": (b"a", b"a\0", b"ab", b"x" * 500 + b"1", b"x" * 500 + b"2", b"z"),
}
SHORT_TTL_S = 5


class Written(NamedTuple):
    body: bytes
    terms: set
    expires: bool


def term_bytes(term):
    return b"%d" % term if isinstance(term, int) else term


def draw_name(rng):
    return b"".join(rng.choices(PIECES, k=rng.randint(1, 3)))


async def read_context(world, name, at):
    key = Key(*BUCKET, name)
    view = await world.ask(at, lambda api: api.objects.get(key, RequestOptions(), RequestScope(10)))
    return view.state.context()


async def change(world, rng, model, name, at, earlier_context=None):
    """Add a sibling to a key, replace its values, or delete them.

    `earlier_context` covers the writes that the running nodes may lack.
    """
    key = Key(*BUCKET, name)
    action = rng.choice(["add", "add", "replace", "delete"])
    context = None
    if action != "add":
        context = join_contexts(await read_context(world, name, at), earlier_context or {})
        model[name].clear()
    if action == "delete":
        await world.ask(
            at, lambda api: api.objects.delete(key, context, RequestOptions(), RequestScope(10))
        )
        return
    terms = {
        (field, term) for field in TERMS for term in rng.sample(TERMS[field], rng.randrange(3))
    }
    written = Written(rng.randbytes(rng.choice([8, 8, 400])), terms, rng.random() < 0.2)
    indexes = tuple(sorted((field, term_bytes(term).decode()) for field, term in terms))
    options = RequestOptions(ttl_s=SHORT_TTL_S if written.expires else 0)

    def put(api):
        value = Value(body=written.body, indexes=indexes, modified_at_ms=api.wall_ms())
        return api.objects.put(key, value, context, options, RequestScope(10))

    await world.ask(at, put)
    model[name].append(written)


def draw_range(rng, model):
    """Random bounds, and the keys and values that they select in ascending order."""
    field = rng.choice(["", "", *TERMS])
    candidates = TERMS[field] if field else [*model, *(draw_name(rng) for _ in range(9))]
    start, end = (rng.choice([bound, None]) for bound in sorted(rng.choices(candidates, k=2)))
    prefix = None
    if field != "n_int" and rng.random() < 0.3:
        prefix = rng.choice(candidates)[: rng.choice([0, 1, 2, 490, 600])]
        start = end = None
    selected = []
    for name, siblings in model.items():
        alive = [written for written in siblings if not written.expires]
        entries = {entry for written in alive for entry in (*written.terms, ("", name))}
        selected += [
            (term, name, sorted(written.body for written in alive))
            for its_field, term in entries
            if its_field == field
            and (prefix is None or term.startswith(prefix))
            and (start is None or start <= term)
            and (end is None or term <= end)
        ]
    bounds = Bounds(prefix, term_bytes(start), term_bytes(end), field.encode() or None)
    return bounds, [(name, bodies) for _, name, bodies in sorted(selected)]


async def read_range(world, rng, request, results_max):
    found = []
    while len(found) <= results_max:
        request = request._replace(max_results=rng.choice([1, 2, 3, rng.randint(1, 40), 10**6]))
        page = await world.ask(
            rng.choice(world.names),
            lambda api, request=request: api.ranges.read_page(BUCKET, request, 30),
        )
        assert 0 < len(page.entries) <= request.max_results or not (found or page.continuation)
        found += [
            (name, sorted(value.body for _, value in view.values if not value.deleted))
            for name, view in page.entries
        ]
        if page.continuation is None:
            break
        request = request._replace(continuation=page.continuation)
    return found


async def leave_hints(world, rng, model, names):
    """Write through two nodes while the others are stopped, and never deliver the hints."""
    running = rng.sample(world.names, 2)
    contexts = {name: await read_context(world, name, running[0]) for name in names}
    world.switch_repairs({"hinted_handoff": False, "anti_entropy": False, "read_repair": False})
    for stopped in sorted(set(world.names).difference(running)):
        await world.stop(stopped)
    await asyncio.sleep(3)
    for name in rng.choices(names, k=35):
        await change(world, rng, model, name, rng.choice(running), contexts[name])


def compare_with_model(seed, *, has_hints=False):
    rng = random.Random(seed)

    async def scenario(world):
        await world.start_all()
        model = defaultdict(list)
        names = [draw_name(rng) for _ in range(25)]
        for stopped in [None] if has_hints else [None, rng.choice(world.names)]:
            if stopped:
                await world.stop(stopped)
            running = [name for name in world.names if name != stopped]
            for _ in range(35):
                await change(world, rng, model, rng.choice(names), rng.choice(running))
        if has_hints:
            await leave_hints(world, rng, model, names)
        await world.start_all()
        await asyncio.sleep(2 * SHORT_TTL_S)
        for _ in range(4 if has_hints else 12):
            bounds, ascending = draw_range(rng, model)
            for reverse in (False, True):
                request = RangeRequest(bounds, reverse)
                found = await read_range(world, rng, request, len(ascending))
                assert found == (ascending[::-1] if reverse else ascending), request

    nodes = 5 if has_hints else rng.choice([3, 3, 5])
    options = WorldOptions(nodes=nodes, partitions=8, cluster=CLUSTER)
    if options.nodes == 3:  # without stand-ins, nothing has to repair the node that was stopped
        unrepaired = {"anti_entropy": False, "hinted_handoff": False, "read_repair": False}
        options = replace(options, settings=replace(options.settings, **unrepaired))
    limits = [
        (queries, "ROWS_MAX", 3),
        (query_answers, "CANDIDATES_MAX", 2),
        (query_answers, "ROWS_BYTES_MAX", 100),
        (ranges, "BYTES_MAX", 2000),
    ]
    with ExitStack() as patches:
        for limit in rng.sample(limits, rng.randint(0, 3)):
            patches.enter_context(patch.object(*limit))
        in_world(seed, options, scenario)


@pytest.mark.parametrize("seed", range(sized(8, thorough=200)))
def test_ranges_match_sorted_model(seed):
    compare_with_model(seed)


@pytest.mark.parametrize("seed", range(sized(2, thorough=50)))
def test_ranges_match_sorted_model_while_hints_cannot_be_delivered(seed):
    compare_with_model(seed, has_hints=True)


def test_model_detects_boundary_that_ignores_direction():
    with query_bugs.pages_only_forwards(), pytest.raises(AssertionError):
        compare_with_model(0)
