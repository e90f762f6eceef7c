"""A dump of a grouped type restores into any placement, and so does one of an ungrouped type."""

import asyncio
import json
from dataclasses import replace as replace_options

import pytest
from msgspec.structs import replace

from chaos.simulation.world import WorldOptions
from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.ids import Bucket, Key
from dynamo.core.values import Conflicts, Value
from dynamo.errors import LevelTooLow
from dynamo.features.dumps.rules.contents import KeySelection
from dynamo.node.coverage import scans
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.restoring import prepared, restore_dump, states_in, take_dump
from tests.simulation.support.scenario import in_world
from tests.simulation.support.upgrades import at_previous_level
from tests.simulation.swarm.conditions.http_ports import HttpPorts

pytestmark = pytest.mark.simulation

BUCKET = Bucket(b"chat", b"b")
NAMES = [b"ann", b"ann:1", b"ann:2/x", b"ann:3", b"bob/1:1", b"bob/2:1", b":"]
GROUPED = {"group_separator": ":"}
SOURCE = WorldOptions(nodes=3, partitions=8)
TARGET = replace_options(SOURCE, nodes=4, partitions=16)


async def create_type(world, given):
    await world.call("n1", lambda node: node.bucket_types.create(b"chat", given))
    await world.call("n1", lambda node: node.bucket_types.activate(b"chat"))


async def write(world, name, body):
    key = Key(*BUCKET, name)
    await world.ask(
        "n1", lambda api: api.objects.put(key, Value(body=body), None, NO_OPTIONS, RequestScope(5))
    )


async def values_of(world, name):
    key = Key(*BUCKET, name)
    view = await world.ask("n2", lambda api: api.objects.get(key, NO_OPTIONS, RequestScope(5)))
    return sorted(value.body for _, value in view.values)


async def listed(world, prefix):
    async def collect(api):
        pages = api.buckets.list_keys(BUCKET, 5, prefix=prefix)
        return sorted([name async for page in pages for name in page])

    return await world.ask("n2", collect)


def dump_of(given):
    """A dump, the values of its keys, and its bucket's properties. `ann:1` may have siblings."""

    async def scenario(world):
        await world.start_all()
        await create_type(world, given)
        for name in NAMES:
            await write(world, name, name)
        if "consistent" not in given:
            await write(world, b"ann:1", b"again")
        values = {name: await values_of(world, name) for name in NAMES}
        return await take_dump(world), values, world.node("n1").properties.properties_of(BUCKET)

    return in_world(1, SOURCE, scenario)


@pytest.mark.parametrize(
    ("source", "target"),
    [
        (GROUPED, None),
        (GROUPED | {"allow_mult": True}, None),
        (GROUPED | {"allow_mult": True}, GROUPED),
        (GROUPED, {"group_separator": "/"}),
        (GROUPED, {}),
        ({}, GROUPED),
        (GROUPED | {"consistent": True}, {"consistent": True}),
        ({"consistent": True}, GROUPED | {"consistent": True}),
    ],
    ids=str,
)
def test_restore_hides_no_key_or_value(source, target):
    dump, values, original = dump_of(source)

    async def scenario(world):
        await world.start_all()
        if target is not None:
            await create_type(world, target)
        await restore_dump(world, dump, undelete=True)
        assert {name: await values_of(world, name) for name in NAMES} == values
        for prefix in (b"", b"ann:", b"bob/"):
            assert await listed(world, prefix) == sorted(n for n in NAMES if n.startswith(prefix))
        restored = world.node("n2").properties.properties_of(BUCKET)
        if target in (None, source) or "allow_mult" in source:
            assert (restored.group_separator, restored.conflicts) == (b":", original.conflicts)

    in_world(2, TARGET, scenario)


def test_selection_and_cursor_span_pages_of_a_flushed_bucket(monkeypatch):
    monkeypatch.setattr(scans, "PAGE_KEYS", 1)

    async def scenario(world):
        await world.start_all()
        await create_type(world, GROUPED)
        await write(world, b"ann:flushed", b"v")
        await world.ask("n1", lambda api: api.buckets.flush(BUCKET))
        for name in NAMES:
            await write(world, name, name)
        await asyncio.sleep(1)
        for parts in ((), BUCKET[:1], BUCKET, (*BUCKET, b"ann"), (*BUCKET, b"ann:1")):
            dumped = states_in(await take_dump(world, selection=KeySelection(*parts)))
            prefix = b"".join(parts[2:])
            assert {key.key for key in dumped} == {n for n in NAMES if n.startswith(prefix)}

    in_world(1, SOURCE, scenario)


def test_level_14_cluster_refuses_the_dump():
    dump, _, _ = dump_of(GROUPED)

    async def scenario(world):
        await at_previous_level(world)
        with pytest.raises(LevelTooLow, match="dynamo cluster upgrade"):
            await prepared(world, dump)

    in_world(2, SOURCE, scenario)


def test_application_property_in_a_level_14_dump_does_not_group_the_type():
    (header, pages), _, _ = dump_of({})
    entries = [
        replace(entry, properties=json.dumps(json.loads(entry.properties) | GROUPED).encode())
        for entry in header.buckets
    ]

    async def scenario(world):
        await world.start_all()
        await restore_dump(world, (replace(header, level=14, buckets=entries), pages))
        restored = world.node("n1").properties.properties_of(BUCKET)
        assert (restored.group_separator, restored.conflicts) == (b"", Conflicts.SIBLINGS)

    in_world(2, SOURCE, scenario)


def test_dump_has_all_writes_of_a_transaction_or_none(monkeypatch):
    monkeypatch.setattr(scans, "PAGE_KEYS", 1)

    async def scenario(world):
        ports = HttpPorts(world)
        numbers = iter(range(6))

        async def create_pairs():
            """A pair may lie on both sides of the dump's cursor."""
            if (number := next(numbers, None)) is None:
                return
            for pair in (("ann:a", "ann:z"), ("bob:a", "eve:z")):
                names = [f"{name}{number}" for name in pair]
                keys = [{"type": "chat", "bucket": "b", "key": k, "value": "v"} for k in names]
                body = json.dumps({"keys": keys}).encode()
                assert (await ports.ask("n2", "POST", "/transactions", None, body)).status == 200

        await world.start_all()
        await create_type(world, GROUPED | {"consistent": True})
        await create_pairs()
        dumped = {key.key for key in states_in(await take_dump(world, between=create_pairs))}
        for first, second in ((b"ann:a", b"ann:z"), (b"bob:a", b"eve:z")):
            suffixes = [{n[5:] for n in dumped if n.startswith(one)} for one in (first, second)]
            assert suffixes[0] == suffixes[1]
            assert len(suffixes[0]) > 1

    in_world(1, SOURCE, scenario)
