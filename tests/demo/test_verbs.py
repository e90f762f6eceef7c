"""The demo's subcommands, sent to its server as the shell and the page send them."""

import asyncio
import itertools
import random
import re
import time
from contextlib import suppress

import aiohttp
import pytest

from chaos.demo.server import start_demo
from chaos.faults.fault import Fault
from dynamo import TEXT, DynamoError, QuorumError
from tests.search import sized

pytestmark = pytest.mark.chaos


@pytest.fixture
async def demo(tmp_path, proxy):
    async with start_demo(tmp_path / "data") as running:
        yield running
    assert "Traceback" not in (tmp_path / "data" / f"{proxy}.log").read_text()


async def send(demo, **request):
    async with aiohttp.request("POST", f"{demo.url}/verbs", **request) as response:
        return response.status, await response.json()


async def peers_up(cluster, node):
    async with cluster.client(node) as client:
        members = (await client.members())["members"]
    return ",".join(member["node"] for member in members if member["opinion"] == "up")


_COVERED = pytest.mark.costly(
    "lab/test_mesh.py", "test_network_partition_blocks_only_links_between_groups"
)


@pytest.mark.parametrize(
    "proxy", ["toxiproxy", pytest.param("relay", marks=_COVERED)], indirect=True
)
async def test_subcommands_take_effect_before_they_return(demo):
    cluster = demo.cluster
    await cluster.inject(Fault.parse("cut n1 n3 --one-way"))
    assert await peers_up(cluster, "n3") == "n2,n3,n4,n5"
    await cluster.inject(Fault.parse("split n1"))
    async with cluster.client("n1") as client:
        with pytest.raises(QuorumError):
            await client.bucket("b").put("k", b"alone")
        await cluster.heal("n1", "n2")
        assert await peers_up(cluster, "n1") == "n1,n2"
        await cluster.heal()

        await cluster.inject(Fault.parse("delay n1 --ms 150"))
        began_s = time.monotonic()
        await client.bucket("b").get("k")
        assert time.monotonic() - began_s >= 0.3
        await cluster.heal()

        await cluster.inject(Fault.parse("kill n4"))
        await cluster.inject(Fault.parse("pause n5"))
        assert await peers_up(cluster, "n1") == "n1,n2,n3"
        await client.bucket("carts").put("ann", b"milk", w=3)  # its primaries are n2, n4 and n5
    assert "2 hints are still pending" in await cluster.heal()
    assert "2 hints were delivered. No keys are in conflict." in await cluster.start()
    # n1 and n3 delivered those hints, which must not be counted again when they come back.
    await cluster.inject(Fault.parse("kill n1"))
    await cluster.inject(Fault.parse("pause n3"))
    assert "0 hints were delivered." in await cluster.start()
    async with cluster.client() as client:
        for bucket in map(client.bucket, ["demo-load", "demo-shop"]):
            missing = await bucket.get("k")
            for value in (b"milk", b"tea"):
                await bucket.put("k", value, context=missing.context)
    assert "1 other key is in conflict: demo-shop/k." in await cluster.heal()

    await cluster.add()
    await cluster.leave("n1")
    assert list(cluster.nodes) == ["n2", "n3", "n4", "n5", "n6"]
    await cluster.inject(Fault.parse("split n2,n6"))
    assert await peers_up(cluster, "n6") == "n2,n6"


async def test_anti_entropy_repairs_a_replica_whose_hint_was_wiped(demo):
    cluster = demo.cluster
    await cluster.inject(Fault.parse("kill n2"))
    async with cluster.client("n1") as client:
        await client.bucket("baskets").put("eve", b"plums", w=3)  # its primaries are n5, n1 and n2
    assert await cluster.observer.count_hints("n3") == {"n2": 1}
    await cluster.inject(Fault.parse("wipe n3"))
    hints, by_trees, by_reads = map(int, re.findall(r"\d+", await cluster.recover()))
    assert (hints, by_trees > 0, by_reads) == (0, True, 0)
    assert (await cluster.observer.client("n2").bucket("baskets").local("eve"))["held"]
    assert re.findall(r"\d+", await cluster.recover()) == ["0"] * 3


async def test_wiped_node_is_reported_as_rebuilding_until_recovery(demo):
    cluster = demo.cluster
    for words in ("kill n3", "split n2", "wipe n2"):
        await cluster.inject(Fault.parse(words))
    assert "n2 starting" in await cluster.start("n2")
    assert "n2 is being rebuilt" in await cluster.heal()
    await cluster.recover()
    assert not await cluster.observer.find_rebuilding_nodes(list(cluster.nodes))


async def test_heal_reports_hidden_writes_in_a_bucket_without_siblings(demo):
    cluster = demo.cluster
    async with cluster.client() as client:
        await client.bucket("baskets").set_properties({"allow_mult": False})
    assert "hidden" not in await cluster.heal()
    await cluster.inject(Fault.parse("split n1,n2"))
    for node in ("n1", "n3"):
        async with cluster.client(node) as client:
            await client.bucket("baskets").put("bob", node.encode())  # each side has a primary
    description = await cluster.heal()
    assert re.search(r"hidden: 1 in bucket 'baskets'.*'bob'.*allow_mult.*consistent", description)


async def test_server_rejects_cross_site_and_malformed_requests(demo):
    kill = {"words": ["kill", "n1"]}
    for header in ("Origin", "Referer", "Host", "Sec-Fetch-Site"):
        value = "shop.example" if header == "Host" else "http://shop.example"
        assert (await send(demo, json=kill, headers={header: value}))[0] == 403
    for body in (b"", b"[]", b'{"words": ["kill", "\xff"]}', b'{"words": ["kill", 1]}'):
        assert (await send(demo, data=body))[0] == 400
    for words in ([], ["reset"], ["leave"], ["add", "n9"], ["heal", "n1", "n2", "n3"]):
        assert (await send(demo, json={"words": words}))[0] == 400
    assert demo.cluster.current_state().describe_faults() == []


def random_subcommand(rng, names):
    def group():
        if rng.random() < 0.1:
            return rng.choice(["", "n0", "n1,", "n2,n2", "N1", "<b>", ",".join(names)])
        return ",".join(rng.sample(names, rng.choice([1, 1, 2])))

    link = group(), group()
    words = [
        ["split", *(group() for _ in range(rng.randint(1, 2)))],
        ["cut", *link, *["--one-way"] * rng.randint(0, 1)],
        ["delay", *link, "--ms", str(rng.choice([-1, 0, 50, 400, 1000, 5000, 10**9]))],
        ["heal", *link],
        *([verb, group()] for verb in ("kill", "pause", "start", "leave")),
        *([verb] for verb in ("heal", "heal", "start", "start", "add", "show")),
    ]
    return {"words": rng.choice(words)}


@pytest.mark.timeout(1200)
@pytest.mark.filterwarnings("ignore::dynamo.StandInWarning")  # a split may hide all primaries
@pytest.mark.parametrize(
    "proxy", ["toxiproxy", pytest.param("relay", marks=pytest.mark.thorough)], indirect=True
)
@pytest.mark.costly(
    "simulation/swarm/test_swarm.py",
    "test_no_acknowledged_write_is_lost_or_deleted_value_resurrected",
)
async def test_random_subcommands_do_not_lose_acknowledged_writes(demo, request):
    cluster, acknowledged = demo.cluster, set()
    rng = random.Random(request.config.getoption("seed") or 1)
    async with cluster.client() as client:  # each put must add a sibling
        await client.bucket("b").set_properties({"allow_mult": True})

    async def write():
        for number in itertools.count():
            key, names = f"k{number // 3}", list(cluster.nodes)
            with suppress(DynamoError):
                async with cluster.client(names[number % len(names)]) as client:
                    await client.bucket("b", codec=TEXT).put(key, str(number), timeout_s=0.5)
                acknowledged.add((key, str(number)))
            await asyncio.sleep(0.05)

    async with asyncio.TaskGroup() as tasks:
        writing, verb = tasks.create_task(write()), {"words": ["show"]}
        for _ in range(sized(25, thorough=200)):
            verb = verb if rng.random() < 0.1 else random_subcommand(rng, list(cluster.nodes))
            status, answer = await send(demo, json=verb)
            assert status in (200, 400), (verb, answer, cluster.history)
        writing.cancel()
    await cluster.heal()
    await cluster.start()

    assert len(acknowledged) > 10
    async with cluster.client() as client:
        read = client.bucket("b", codec=TEXT).get_each({key for key, _ in acknowledged})
        assert acknowledged <= {(key, value) async for key, one in read for value in one.values}
    for log in cluster.data_dir.glob("n*/log"):
        assert not re.findall("Traceback.*", log.read_text(), re.S)


@pytest.mark.costly(
    "demo/test_verbs.py", "test_anti_entropy_repairs_a_replica_whose_hint_was_wiped"
)
async def test_recover_reports_stale_replicas_until_anti_entropy_is_enabled(demo):
    async def run(line):
        return await send(demo, json={"words": line.split()})

    await run("pause n2")
    await run("disable")
    async with demo.cluster.client("n5") as client:
        await client.bucket("carts").put("ann", b"tea")
    status, answer = await run("recover")
    assert (status, "enable anti-entropy" in answer["error"]) == (503, True)
    await run("enable anti-entropy")
    assert re.search("1 hint is still pending.*are equal", (await run("recover"))[1]["message"])


async def test_hints_before_reads_is_disabled_only_by_name(demo):
    async def run(line):
        return (await send(demo, json={"words": line.split()}))[1]["message"]

    assert await run("disable") == "Hinted handoff, read repair and anti-entropy are disabled."
    await run("enable hinted-handoff read-repair anti-entropy")
    assert all(demo.cluster.switches.values())
    assert "early hint delivery is disabled" in await run("disable hints-before-reads")
    assert all(demo.cluster.repairs.values())
    await run("enable")
    assert all(demo.cluster.switches.values())
