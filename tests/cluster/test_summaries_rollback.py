"""Large objects keep their results through a rollback to a release without summaries."""

import asyncio
import random

import lmdb
import pytest

from dynamo import Client
from dynamo.core.sizes import SLOW_PATH_BYTES_MIN
from tests.support.processes import free_base_port
from tests.support.releases import BAD_LOG, NEW, RELEASES, Node, build_release, wait_until_connected

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]

LARGE = random.Random(1).randbytes(2 * SLOW_PATH_BYTES_MIN)
COLOURS = ("red", "green", "blue")


@pytest.fixture
def old(tmp_path_factory):
    return build_release(RELEASES["0.10.0"], tmp_path_factory.mktemp("release"))


@pytest.fixture
async def nodes(tmp_path):
    base_port = free_base_port(6)
    made = [Node(tmp_path, base_port, number) for number in range(3)]
    yield made
    await asyncio.gather(*(node.stop() for node in made))


def count_rows_by_format(directory):
    """How many large objects of a stopped node have a summary, and how many have only a clock."""
    [data_file] = directory.rglob("data.mdb")
    with lmdb.open(str(data_file.parent), readonly=True, max_dbs=32) as store:
        meta = store.open_db(b"meta", create=False)
        with store.begin(db=meta) as reading:
            rows = [row for key, row in reading.cursor() if key.startswith(b"large:")]
    summaries = [row for row in rows if row[16:36] == bytes(20)]
    return len(summaries), len(rows) - len(summaries)


async def check_results(bucket, expected):
    assert {key async for key in bucket.list_keys()} == set(expected)
    for colour in COLOURS:
        found = {key async for key in bucket.query("colour_bin", colour)}
        assert found == {key for key in expected if expected[key][0] == colour}
    for key, (_, body) in expected.items():
        assert (await bucket.get(key, r=3)).value.body == body


@pytest.mark.costly(
    "simulation/storage/test_summaries.py",
    "test_scans_read_large_values_only_until_missing_summaries_are_rebuilt",
)
async def test_results_survive_upgrade_rollback_and_second_upgrade(old, nodes, tmp_path):
    expected = {}

    async def run_release(program, writes, deletes=()):
        await asyncio.gather(*(node.start(program) for node in nodes))
        await wait_until_connected(nodes)
        async with Client([node.url for node in nodes]) as client:
            bucket = client.bucket("photos")
            await check_results(bucket, expected)
            for key, (colour, body) in writes.items():
                await bucket.put(key, body, indexes={"colour_bin": colour}, pw=3)
                expected[key] = (colour, body)
            for key in deletes:
                await bucket.delete(key, pw=3)
                del expected[key]
            await check_results(bucket, expected)
        await asyncio.sleep(2)  # for the background conversion
        await asyncio.gather(*(node.stop() for node in nodes))
        return count_rows_by_format(tmp_path / "n1")

    first = dict.fromkeys(["kept", "replaced", "shrunk", "deleted"], ("red", LARGE))
    assert await run_release(old, first) == (0, 4)
    assert await run_release(NEW, {"upgraded": ("green", LARGE)}) == (5, 0)
    changes = {"replaced": ("blue", LARGE), "shrunk": ("blue", b"x"), "added": ("blue", LARGE)}
    assert await run_release(old, changes, ["deleted"]) == (2, 2)
    assert await run_release(NEW, {}) == (4, 0)
    for node in nodes:
        assert not BAD_LOG.search(node.log.read_text())
