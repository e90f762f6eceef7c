"""A put that keeps attributes gets them from any coordinator, and loses no concurrent touch."""

import asyncio

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.encoding.codec import decode_context
from dynamo.core.ids import Key
from dynamo.core.objects.kept_attributes import parse_keep
from dynamo.core.values import Value
from dynamo.core.versioning.conditions import Condition
from dynamo.errors import BadRequest, ConditionFailed
from dynamo.node.requests.scope import RequestScope
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.copies import primaries
from tests.simulation.support.one_object import split
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

TYPES = {"siblings": {}, "newest": {"allow_mult": False}, "consistent": {"consistent": True}}
FIVE = WorldOptions(
    nodes=5,
    partitions=8,
    weather=LatencyProfile(spike_share=0),
    cluster=ClusterConfig(bucket_types=TYPES),
)
KEY = Key(b"default", b"b", b"k")
SCOPE = RequestScope(5.0)
FIRST = Value(
    body=b"first",
    indexes=(("name_bin", "Smith, John"), ("age_int", "7")),
    meta=(("owner", "a"), ("colour", "red")),
    links=((b"b", b"other", b"tag"),),
)


class Story:
    """A started world. `nodes` has the key's primaries, and then the other nodes."""

    def __init__(self, world, key):
        self.world, self.key = world, key
        first = primaries(world.node("n1"), key)
        self.nodes = [*first, *sorted({*world.names} - {*first})]

    async def ask(self, node, method, *arguments, **named):
        async def request(api):
            return await getattr(api.objects, method)(self.key, *arguments, SCOPE, **named)

        return await self.world.ask(self.nodes[node], request)

    async def get(self, node=0):
        return await self.ask(node, "get", NO_OPTIONS)

    async def put(self, value, view=None, node=0, keep=None, is_conditional=False, **options):
        context = view and decode_context(view.context)
        condition = Condition(if_match=(view.etag(),)) if is_conditional else None
        asked = RequestOptions(keep=keep and parse_keep(keep.split(",")), **options)
        return await self.ask(node, "put", value, context, asked, condition=condition)

    async def touch(self, ttl_s, node=0):
        assert (await self.ask(node, "touch", RequestOptions(ttl_s=ttl_s))).was_there

    async def only_value(self):
        [(_, value)] = (await self.get()).values
        return value


def story(key=KEY):
    def run(steps):
        async def scenario(world):
            await world.start_all()
            await asyncio.sleep(2)  # until the nodes agree on the time
            await steps(Story(world, key))

        in_world(1, FIVE, scenario)

    return run


@pytest.mark.parametrize("bucket_type", ["default", *TYPES])
def test_put_keeps_what_it_neither_gives_nor_excludes(bucket_type):
    @story(KEY._replace(bucket_type=bucket_type.encode()))
    async def _(cluster):
        await cluster.put(FIRST, ttl_s=100)
        first = await cluster.only_value()
        second = Value(body=b"second", indexes=(("age_int", "8"),))
        for node, is_conditional in [(0, False), (4, False), (4, True)]:
            view = await cluster.get()
            keep = "all,-metadata.colour"
            stored = await cluster.put(second, view, node, keep, is_conditional, ttl_s=5)
            assert 90_000 < stored.left_ms < 100_000
            value = await cluster.only_value()
            assert value.expires_at_ms == first.expires_at_ms
            assert sorted(value.indexes) == [("age_int", "8"), ("name_bin", "Smith, John")]
            assert (value.body, value.meta, value.links) == (b"second", FIRST.meta[:1], FIRST.links)


def test_overwrite_keeps_attributes_and_gives_its_ttl_only_to_a_new_key():
    @story()
    async def _(cluster):
        await cluster.put(FIRST, keep="all", ttl_s=100)
        first = await cluster.only_value()
        await cluster.put(Value(body=b"second"), node=4, keep="ttl,links", ttl_s=5)
        value = await cluster.only_value()
        assert value.expires_at_ms == first.expires_at_ms is not None
        assert (value.indexes, value.meta, value.links) == ((), (), FIRST.links)


@pytest.mark.parametrize("ending", ["expiry", "delete"])
def test_put_is_refused_if_its_versions_have_ended_and_succeeds_after_a_new_read(ending):
    @story()
    async def _(cluster):
        await cluster.put(FIRST, ttl_s=3)
        view = await cluster.get()
        if ending == "expiry":
            await asyncio.sleep(3)
        else:
            await cluster.ask(0, "delete", None, NO_OPTIONS)
        with pytest.raises(ConditionFailed):
            await cluster.put(Value(body=b"late"), view, node=4, keep="all")
        view = await cluster.get()
        assert not view.exists
        stored = await cluster.put(Value(body=b"new"), view, keep="all", ttl_s=60)
        assert stored.left_ms > 59_000
        assert (await cluster.only_value()).indexes == ()


def test_coordinator_that_lacks_the_version_reads_its_attributes():
    @story()
    async def _(cluster):
        cluster.world.switch_repairs(
            {"hinted_handoff": False, "anti_entropy": False, "read_repair": False}
        )
        cluster.world.crash(cluster.nodes[0])
        await cluster.put(FIRST, node=1, ttl_s=100)
        view = await cluster.get(1)
        await cluster.world.start(cluster.nodes[0])
        await cluster.world.wait_until_healthy()
        await cluster.put(Value(body=b"second"), view, node=0, keep="all")
        value = await cluster.only_value()
        assert (value.indexes, value.expires_at_ms) == (
            FIRST.indexes,
            view.values[0][1].expires_at_ms,
        )


@pytest.mark.parametrize("is_conditional", [False, True])
@pytest.mark.parametrize("ttl_s", [200, 3600])
def test_touch_on_the_other_side_of_a_partition_applies_to_later_updates(is_conditional, ttl_s):
    @story()
    async def _(cluster):
        await cluster.put(FIRST, ttl_s=100, w=3)
        await cluster.touch(1000)
        await asyncio.sleep(1)
        split(cluster.world, cluster.nodes[2:4], Cut.REFUSE)
        await asyncio.sleep(5)
        await cluster.touch(ttl_s, node=2)
        touched = (await cluster.get(2)).values[0][1]
        for body in (b"second", b"third"):
            view = await cluster.get()
            await cluster.put(Value(body=body), view, keep="all", is_conditional=is_conditional)
        await cluster.world.heal_all()
        await asyncio.sleep(30)
        value = await cluster.only_value()
        assert (value.body, value.expires_at_ms) == (b"third", touched.expires_at_ms)


@pytest.mark.parametrize("replacement", ["put", "delete"])
def test_update_that_conflicts_with_the_replacement_of_a_touch_keeps_its_expiry(replacement):
    @story()
    async def _(cluster):
        await cluster.put(FIRST, ttl_s=100, w=3)
        view = await cluster.get()
        split(cluster.world, cluster.nodes[2:4], Cut.REFUSE)
        await asyncio.sleep(5)
        await cluster.put(Value(body=b"updated"), view, keep="all", is_conditional=True)
        await cluster.touch(1000, node=2)
        if replacement == "put":
            await cluster.put(Value(body=b"new"), node=2)
        else:
            await cluster.ask(2, "delete", None, NO_OPTIONS)
        await cluster.world.heal_all()
        await asyncio.sleep(30)
        expiries_ms = {value.body: value.expires_at_ms for _, value in (await cluster.get()).values}
        assert expiries_ms == {
            b"updated": view.values[0][1].expires_at_ms,
            b"new" if replacement == "put" else b"": None,
        }


def test_touch_that_one_update_has_replaced_still_applies_to_its_sibling():
    @story()
    async def _(cluster):
        await cluster.put(FIRST, ttl_s=100)
        before_touch = await cluster.get()
        await cluster.put(Value(body=b"a"), before_touch, keep="all", w=3)
        await cluster.touch(1000)
        after_touch = await cluster.get()
        # A context that covers the touch, but not the update that was concurrent with it.
        [(update, touched)] = after_touch.values
        context = decode_context(after_touch.context) | decode_context(before_touch.context)
        assert context[update.actor] < update.counter
        keep = RequestOptions(keep=parse_keep(["all"]))
        await cluster.ask(0, "put", Value(body=b"b"), context, keep)
        values = [value for _, value in (await cluster.get()).values]
        assert [value.expires_at_ms for value in values] == [touched.expires_at_ms] * 2


def test_touch_succeeds_at_a_primary_that_a_broken_link_has_left_behind():
    @story()
    async def _(cluster):
        first, second = cluster.nodes[:2]
        cluster.world.network.cut(first, second, Cut.DROP)
        cluster.world.network.cut(second, first, Cut.DROP)
        await cluster.put(FIRST, node=1, ttl_s=100)
        await cluster.touch(1000, node=0)


@pytest.mark.parametrize("items", [["expiry"], [""], ["-links.x"], ["ttl", "-indexes.a_bin"]])
def test_unusable_keep_item_is_refused(items):
    with pytest.raises(BadRequest, match="keep"):
        parse_keep(items)


@pytest.mark.parametrize("change", ["put", "touch", "recreation"])
def test_put_never_takes_attributes_from_an_older_version_than_it_has_read(change):
    @story()
    async def _(cluster):
        await cluster.put(Value(body=b"old"), ttl_s=100, w=3)
        if change == "recreation":
            await cluster.ask(0, "delete", None, RequestOptions(w=3))
        split(cluster.world, cluster.nodes[2:4], Cut.REFUSE)
        await asyncio.sleep(5)
        if change == "touch":
            await cluster.touch(1000)
        else:
            await cluster.put(FIRST, await cluster.get(), ttl_s=1000)
        view = await cluster.get()
        with pytest.raises(ConditionFailed):
            await cluster.put(Value(body=b"new"), view, node=2, keep="all")
        await cluster.put(Value(body=b"new"), await cluster.get(2), node=2, keep="all")
