"""The manual's own recipes, under the races and faults that break simpler versions of them."""

import asyncio
import os
import re
import subprocess
from types import SimpleNamespace

import pytest
from pydantic import BaseModel

from dynamo import JSON, TEXT, QuorumError
from tests.applications.running import ROOT, passes


def read_recipe(page, heading):
    section = (ROOT / "docs/http" / page).read_text().split(f"## {heading}\n")[1]
    return re.search(r"```\w+\n(.*?)```", section, re.S)[1]


def load_recipe(heading):
    functions = {}
    exec(read_recipe("recipes.md", heading), functions)
    return functions


async def open_bucket(client, codec=JSON, *, consistent=True):
    await client.ensure_bucket_type("app", {"consistent": consistent, "allow_mult": False})
    return client.bucket("items", bucket_type="app", codec=codec)


async def assert_index_and_ttl_are_kept(bucket, key):
    assert key in [match async for match in bucket.query("owner_bin", "ann")]
    assert 3000 < (await bucket.get(key)).ttl_s <= 3600


def test_follower_publishes_a_write_that_arrives_while_it_publishes_or_fails():
    recipe = load_recipe("Follow changes")
    save, follow = recipe["save"], recipe["follow"]

    async def test(simulation):
        async with simulation.client("n1") as client:
            bucket = await open_bucket(client)
            await bucket.put("k", 2, indexes={"owner_bin": "ann"}, ttl_s=3600)
            await save(bucket, "k", lambda _: 1)
            published = []

            async def fail(key, value):
                raise ConnectionError

            async def publish(key, value):
                published.append(value)
                if value == 1:
                    await save(bucket, key, lambda _: 0)

            with pytest.raises(ConnectionError):
                await follow(bucket, fail)
            for _ in range(3):
                await follow(bucket, publish)
                await asyncio.sleep(1)
            assert published == [1, 0]
            await assert_index_and_ttl_are_kept(bucket, "k")

    passes(test)


@pytest.mark.filterwarnings("ignore::dynamo.PartialResultWarning")
def test_follower_continues_during_a_partition_and_catches_up_afterwards():
    recipe = load_recipe("Follow changes")

    async def test(simulation):
        async with simulation.client("n3") as client:
            bucket = await open_bucket(client)
            expected, mirror = dict.fromkeys("abcdefgh", 1), {}
            for key in expected:
                await recipe["save"](bucket, key, lambda _: 1)

            async def publish(key, value):
                mirror[key] = value

            async with simulation.split("n1,n2", "n3,n4,n5"):
                await recipe["follow"](bucket, publish)
            assert 0 < len(mirror) < len(expected)
            await simulation.recover()
            await recipe["follow"](bucket, publish)
            assert mirror == expected

    passes(test)


class Item(BaseModel):
    count: int
    unit: str = "kg"


@pytest.mark.parametrize("consistent", [False, True])
def test_migration_keeps_indexes_ttls_and_concurrent_changes(consistent):
    migrate = load_recipe("Migrate every key")["migrate"]

    async def test(simulation):
        async with simulation.client("n1") as client, simulation.client("n3") as other:
            items = await open_bucket(client, Item, consistent=consistent)
            stored = await open_bucket(other, consistent=consistent)
            for key in "abc":
                old = {"count": 1, "obsolete": True}
                await stored.put(key, old, indexes={"owner_bin": "ann"}, ttl_s=3600)
            first, second, third = keys = [key async for key in items.list_keys()]
            await items.update(first, lambda item: item)  # fills the client's caches
            counts_seen = []

            def upgrade(item):
                counts_seen.append(item.count)
                return item

            async def write():
                await asyncio.sleep(1)
                await stored.update(first, lambda _: {"count": 2, "unit": "kg"})
                await stored.delete(second)

            await simulation.under_faults(migrate(items, upgrade), write())
            assert [(await stored.get(key)).value for key in keys] == [
                {"count": 2, "unit": "kg"},
                None,
                {"count": 1, "unit": "kg"},
            ]
            assert counts_seen == [1, 2, 1], "the write did not race with the migration"
            for key in (first, third):
                await assert_index_and_ttl_are_kept(stored, key)

    passes(test, "pause-caller at 3 for 2s")  # between the first key's read and its write


def test_migration_does_not_overwrite_a_write_across_a_partition():
    migrate = load_recipe("Migrate every key")["migrate"]

    async def test(simulation):
        async with simulation.client("n1") as client, simulation.client("n3") as other:
            ours, theirs = client.bucket("m", codec=JSON), other.bucket("m", codec=JSON)
            await ours.put("a", 1)

            async def list_keys():
                yield "a"
                await simulation.split("n1,n2", "n3,n4,n5")
                await theirs.put("a", 2)

            with pytest.raises(QuorumError):
                await migrate(SimpleNamespace(list_keys=list_keys, update=ours.update), int)
            await simulation.recover()
            assert (await ours.get("a")).value == 2

    passes(test)


def build_go_cart(directory):
    """Compile `cart.go` with the manual's functions. Returns the path of the program."""
    recipes = [read_recipe("go.md", name) for name in ("Read, merge and write", "Send a request")]
    source = directory / "cart.go"
    source.write_text("\n".join([(ROOT / "tests/applications/cart.go").read_text(), *recipes]))
    offline = {"GOPROXY": "off", "GOTOOLCHAIN": "local", "CGO_ENABLED": "0"}
    command = ["go", "build", "-gcflags=-lang=go1.19", source.name]
    subprocess.run(command, cwd=directory, env=os.environ | offline, check=True)
    return directory / "cart"


def test_go_loop_creates_merges_and_deletes_a_cart(tmp_path):
    program = build_go_cart(tmp_path)

    def test(simulation):
        def change(*changes, bucket_type="app"):
            url = f"{simulation.url('n1')}/types/{bucket_type}/buckets/carts/keys/ann/versions"
            return subprocess.run([program, url, *changes], capture_output=True, text=True).stderr

        with simulation.sync_client("n2") as client:
            client.ensure_bucket_type("app", {"allow_mult": True})
            carts = client.bucket("carts", bucket_type="app", codec=TEXT)
            assert change("-milk", "+milk", "+eggs", "-eggs") == ""
            read = carts.get("ann")
            assert read.value == "milk"
            for item, ttl_s in (("tea", 600), ("jam", 3600), ("tea", 900)):
                carts.put("ann", item, indexes={"item_bin": item}, ttl_s=ttl_s)
            carts.delete("ann", context=read.context)
            assert change("+rice") == ""
            merged = carts.get("ann")
            assert merged.value == "jam rice tea"
            assert sorted(merged.siblings[0].indexes) == [("item_bin", "jam"), ("item_bin", "tea")]
            assert 3000 < merged.ttl_s <= 3600
            for ttl_s in (0, 600):
                carts.put("ann", "tea", ttl_s=ttl_s)
            assert change("+rice") == ""
            assert carts.get("ann").ttl_s is None
            assert change("-jam", "-rice", "-tea") == ""
            assert carts.get("ann").value is None
            assert change("+milk") == ""
            assert carts.get("ann").value == "milk"
            assert change("+milk", bucket_type="missing").startswith("404 Not Found: ")

    passes(test, real_ports=True)
