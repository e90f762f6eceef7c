"""A rolling upgrade from the previous release, on five nodes so that writes are forwarded."""

import asyncio
import itertools
from functools import partial

import pytest

from dynamo import JSON, Client, DynamoError
from dynamo.core.cluster.levels import LEVEL_MAX
from dynamo.storage.disk.directory import FORMAT_OF_LEVEL
from tests.cluster.archives.single_node import SingleNode
from tests.cluster.witnesses import Witnesses
from tests.support.processes import eventually, free_base_port
from tests.support.releases import BAD_LOG, NEW, PREVIOUS_RELEASE, Node, upgrade

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

NODES = 5


@pytest.fixture
async def nodes(tmp_path):
    base_port = free_base_port(2 * NODES)
    made = [Node(tmp_path, base_port, number, NODES) for number in range(NODES)]
    yield made
    await asyncio.gather(*(node.stop() for node in made))


async def count_forwarded_writes(node):
    async with Client([node.url]) as client:
        return (await client.stats())["coord_redirs_total"]


async def writes_to_all_primaries(node):
    """Whether `node` can write keys from all over the ring, and forwards some of them."""
    if not await node.reaches_all():
        return False
    before = await count_forwarded_writes(node)
    results = await asyncio.gather(*(node.reaches_all(f"k{number}") for number in range(20)))
    return all(results) and await count_forwarded_writes(node) > before


async def wait_until_all_forward(nodes):
    for node in nodes:
        what = f"{node.name} forwards writes and reaches all primaries"
        await eventually(partial(writes_to_all_primaries, node), within_s=90, what=what)


async def test_requests_succeed_and_writes_survive_during_upgrade_and_rollback(old, nodes):
    urls, clients = [node.url for node in nodes], Witnesses("rolling", keys=200)

    async def restart(node, program):
        await node.stop()
        await clients.go_on(50)
        await node.start(program)
        await wait_until_all_forward(nodes)
        await clients.go_on(100)

    await asyncio.gather(*(node.start(old) for node in nodes))
    await wait_until_all_forward(nodes)
    await clients.write_all(urls)
    async with clients.asking(urls, direct=False):
        for node in nodes:
            await restart(node, NEW)
        await restart(nodes[0], old)
        status, errors = await upgrade(nodes[1])
        if PREVIOUS_RELEASE.level_max < LEVEL_MAX:
            assert status == 1
            assert f"n1 runs version {PREVIOUS_RELEASE.version}" in errors
        else:
            assert (status, errors) == (0, "")
        await restart(nodes[0], NEW)
        assert await upgrade(nodes[1]) == (0, "")
        await wait_until_all_forward(nodes)
        if PREVIOUS_RELEASE.level_max < LEVEL_MAX:  # it is too late for a rollback
            await nodes[0].stop()
            await nodes[0].start(old)
            assert await nodes[0].ends() == 1
            assert f"format {FORMAT_OF_LEVEL[LEVEL_MAX]}" in nodes[0].log.read_text()
            await restart(nodes[0], NEW)
    await clients.read_all(urls)
    assert (clients.failures, clients.wrong) == ([], [])
    assert not [found for node in nodes for found in BAD_LOG.findall(node.log.read_text())]


async def test_commands_of_the_previous_release_decode_a_new_nodes_responses(old, tmp_path):
    node = SingleNode(tmp_path, free_base_port(3))
    rows = tmp_path / "rows.jsonl"
    rows.write_text('{"key": "k", "value": "imported"}\n')
    async with node.running(NEW), Client([node.url]) as client:
        for arguments in ("cluster", "upgrade", "--yes"), ("import", "b", rows):
            command = await asyncio.create_subprocess_exec(*old, *arguments, "--node", node.url)
            assert await command.wait() == 0
        assert (await client.bucket("b").get("k")).value.body == b"imported"


@pytest.mark.thorough
async def test_upgrade_with_a_node_down_loses_no_write_and_delivers_every_hint(old, nodes):
    *living, dead = nodes
    numbers, written = itertools.count(), []

    async def write_through(urls):
        for url in urls:
            keys = [str(next(numbers)) for _ in range(60)]
            async with Client([url], direct=False) as client:
                await asyncio.gather(*(client.bucket("b").put(key, key.encode()) for key in keys))
            written.extend(keys)

    async def reaches_the_living(node):
        try:
            async with Client([node.url]) as client:
                return len((await client.stats())["connected_nodes"]) == len(living) - 1
        except DynamoError:
            return False

    async def recover_and_check_all_replicas():
        await dead.start(NEW)
        await wait_until_all_forward(nodes)
        for node in nodes:
            async with Client([node.url], timeout_s=70) as client:
                assert await client.wait_for_hints(60)
        for node in nodes:  # with R=1, a primary returns its own copy
            async with Client([node.url], direct=False) as client:
                found = await client.bucket("b").get_many(written, r=1, timeout_s=60)
            assert [one.value.body for one in found] == [key.encode() for key in written]

    for node in nodes:  # only hints may repair the replicas
        settings = node.settings.read_text() + "anti_entropy = false\nread_repair = false\n"
        node.settings.write_text(settings)
    await asyncio.gather(*(node.start(old) for node in nodes))
    await wait_until_all_forward(nodes)
    await dead.stop()
    for node in living:
        await node.stop()
        await write_through(other.url for other in living if other is not node)
        await node.start(NEW)
        for other in living:
            await eventually(partial(reaches_the_living, other), within_s=90, what="reconnection")
        await write_through(other.url for other in living)
    if PREVIOUS_RELEASE.level_max < LEVEL_MAX:
        status, errors = await upgrade(nodes[0])
        assert (status, f"{dead.name} is down" in errors) == (1, True), errors
    await recover_and_check_all_replicas()
    assert await upgrade(nodes[0]) == (0, "")
    await dead.stop()
    await write_through(node.url for node in living)
    await recover_and_check_all_replicas()
    assert not [found for node in nodes for found in BAD_LOG.findall(node.log.read_text())]


class RetryingWriters:
    """Appends unique numbers to consistent lists, and puts each under its own key with siblings."""

    LISTS = "abcdef"

    def __init__(self, client):
        self.lists = client.bucket("b", bucket_type="consistent", codec=JSON)
        self.singles = client.bucket("b", bucket_type="siblings", codec=JSON)
        self.numbers = itertools.count()
        self.acknowledged, self.unknown = set(), set()
        self.is_stopped = False

    async def write(self, name):
        while not self.is_stopped:
            number = next(self.numbers)
            try:
                if number % 2:
                    found = await self.lists.get(name)
                    await self.lists.put(name, [*(found.value or []), number], if_match=found)
                else:
                    await self.singles.put(str(number), number)
                self.acknowledged.add(number)
            except DynamoError as error:
                self.unknown.update([] if error.definite else [number])
                await asyncio.sleep(0.05)

    async def go_on(self):
        goal = len(self.acknowledged) + 50

        async def is_reached():
            return len(self.acknowledged) >= goal

        await eventually(is_reached, within_s=60, what="more writes succeed")

    async def stored_numbers(self):
        lists = await self.lists.get_many(list(self.LISTS))
        keys = map(str, range(0, next(self.numbers), 2))
        singles = await self.singles.get_many(keys, r=3, pr=3, timeout_s=60)
        return [n for one in lists for n in one.value] + [n for one in singles for n in one.values]


@pytest.mark.thorough
async def test_retrying_clients_apply_nothing_twice_during_upgrade_with_kills(old, nodes):
    async def kill_and_upgrade(node):
        await writers.go_on()
        node.process.kill()
        await node.ends()
        await node.start(NEW)
        await wait_until_all_forward(nodes)

    await asyncio.gather(*(node.start(old) for node in nodes))
    await wait_until_all_forward(nodes)
    async with Client([node.url for node in nodes], retry_writes=True, direct=False) as client:
        await client.ensure_bucket_type("consistent", {"consistent": True})
        await client.ensure_bucket_type("siblings", {"allow_mult": True})
        writers = RetryingWriters(client)
        async with asyncio.TaskGroup() as tasks:
            for name in writers.LISTS:
                tasks.create_task(writers.write(name))
            for node in nodes:
                await kill_and_upgrade(node)
            assert await upgrade(nodes[1]) == (0, "")
            for node in nodes[:2]:
                await kill_and_upgrade(node)
            writers.is_stopped = True
        for node in nodes:
            async with Client([node.url], timeout_s=70) as one:
                assert await one.wait_for_hints(60)
        stored = await writers.stored_numbers()
    assert len(stored) == len(set(stored))
    assert writers.unknown == set()
    assert set(stored) == writers.acknowledged
    assert not [found for node in nodes for found in BAD_LOG.findall(node.log.read_text())]
