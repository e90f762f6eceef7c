"""Measures one large node: the time of a start, the bytes that a PUT writes, and those of a key.

    python -m tests.benchmarks.starts [--keys 400000] [--puts 500000] [--command old/bin/dynamo]

1. The keys are written straight into the store, in random order, each with a JSON cart of 1 KiB.
2. The first start builds the hash trees, as after an upgrade.
3. Bulk requests replace uniformly chosen keys, twice `--puts` in all. The second half is measured,
   so that work which a node puts off is at its steady level.
4. The node is killed amid such writes, and started; then stopped, and started. A start lasts until
   all hash trees are loaded. It is measured with the files in the page cache, and evicted.
5. `dynamo compact` packs the store. Each start that has written a key adds 20 bytes to it.

For `--command`, leave $PYTHONPATH unset, or the other release runs this one's code.
It needs Linux, and 1.3 kB for each key in $TMPDIR on a real disk.
"""

import argparse
import asyncio
import json
import os
import random
import shlex
import tempfile
import time
import urllib.error
import urllib.request
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

import lmdb

from dynamo.core.cluster.ring import Ring
from dynamo.core.merkle import key_position_in_tree
from dynamo.local.cluster import LocalCluster
from dynamo.local.node_process import COMMAND
from dynamo.storage import tree_index
from dynamo.storage.records import PARTITION_BYTES, partition_prefix, seal, unseal
from dynamo.storage.tables import Table
from tests.benchmarks.figures import tell
from tests.support.processes import free_base_port

_BULK_KEYS = 250
_CLIENTS = 3
_START_S_MAX = 3600
_ITEM = '{"sku": %10d, "count": %3d, "gift": false}'


def cart(rng):
    items = (_ITEM % (rng.getrandbits(32), rng.getrandbits(8)) for _ in range(20))
    return f"[{', '.join(items)}]".ljust(1024)


def ask(node, path, body=None):
    request = urllib.request.Request(node.url + path, body, {"Content-Type": "application/json"})
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    while True:
        try:
            with opener.open(request, timeout=120) as answer:
                return json.load(answer)
        except urllib.error.HTTPError as error:
            if error.code != 503:  # a busy node refuses a request before it begins
                raise
            time.sleep(0.1)


def put_all(node, names, value):
    rows = [{"key": name, "value": value, "content_type": "application/json"} for name in names]
    body = json.dumps({"keys": rows}).encode()
    while ask(node, "/buckets/b/bulk/put", body)["failed"]:
        time.sleep(0.1)


async def overwrite(node, keys, puts):
    def client(rng):
        for _ in range(puts // _BULK_KEYS // _CLIENTS):
            put_all(node, [f"k{k}" for k in rng.sample(range(keys), _BULK_KEYS)], cart(rng))

    await asyncio.gather(*(asyncio.to_thread(client, random.Random()) for _ in range(_CLIENTS)))


def preload(data, keys, partitions):
    """Give keys 1 and above the state of `k0`."""
    partition_of, numbers = Ring(partitions).partition_of, defaultdict(list)
    with lmdb.open(str(data.parent), map_size=2**40, max_dbs=32, sync=False) as store:
        objects, index = (store.open_db(table.encode()) for table in (Table.OBJECTS, Table.TREES))
        with store.begin(objects) as reading:
            [(place, record)] = reading.cursor()
        first, state = unseal(place, PARTITION_BYTES, record)
        pattern = first.removesuffix(b"0") + b"%d"
        for number in range(1, keys):
            numbers[partition_of(pattern % number)].append(number)
        for partition, some in sorted(numbers.items()):
            random.shuffle(some)
            with store.begin(write=True) as writing:
                for key in (pattern % number for number in some):
                    place = partition_prefix(partition) + key
                    writing.put(place, seal(place, key, state), db=objects)
                    at = tree_index.entry_storage_key(partition, key_position_in_tree(key), key)
                    entry = tree_index.entry_operation(at, key, tree_index.state_digest(key, state))
                    writing.put(at, entry.value, db=index)
        store.sync(True)


def written_bytes(pid):
    """What all threads but the event loop's have written. That one has the sockets."""
    whole, loop = (Path(f"/proc/{pid}/{name}").read_text() for name in ("io", f"task/{pid}/io"))
    return int(whole.split()[3]) - int(loop.split()[3])


def cpu_s(pid):
    return time.clock_gettime(~pid << 3 | 2)  # clock_getcpuclockid


def evict(directory):
    for path in directory.iterdir():
        with path.open("rb") as file:
            os.fdatasync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


async def timed_start(node, what):
    began_s = time.monotonic()
    await node.start()
    await node.wait_until_ready(_START_S_MAX)
    serves_s = time.monotonic() - began_s
    while (stats := await asyncio.to_thread(ask, node, "/stats"))["trees_unloaded"]:  # noqa: ASYNC110
        await asyncio.sleep(0.25)
    tell(
        f"start {what}: serves after {serves_s:.2f} s, has its trees after"
        f" {time.monotonic() - began_s:.2f} s and {cpu_s(node.pid):.2f} s of CPU;"
        f" {stats['memory_own_bytes'] / 1e6:.0f} MB"
    )


async def measure_puts(node, keys, puts):
    await overwrite(node, keys, puts)
    before_bytes, before_s = written_bytes(node.pid), cpu_s(node.pid)
    await overwrite(node, keys, puts)
    tell(
        f"a PUT writes {(written_bytes(node.pid) - before_bytes) / puts:,.0f} bytes, and takes"
        f" {1e6 * (cpu_s(node.pid) - before_s) / puts:.0f} us of CPU;"
        f" {ask(node, '/stats')['memory_own_bytes'] / 1e6:.0f} MB"
    )


async def main(options):
    command = shlex.split(options.command) or COMMAND
    with tempfile.TemporaryDirectory() as directory:
        path, port = Path(directory), free_base_port(1)
        async with LocalCluster(path, nodes=1, base_port=port, command=command) as cluster:
            [node] = cluster.nodes.values()
            [data] = node.settings_path.parent.rglob("data.mdb")
            put_all(node, ["k0"], cart(random.Random(1)))
            await node.stop()
            preload(data, options.keys, node.settings.cluster.partitions)
            await timed_start(node, "without stored trees")
            await measure_puts(node, options.keys, options.puts)
            for is_cold in False, True:
                await overwrite(node, options.keys, options.puts // 10)
                await node.kill()
                if is_cold:
                    evict(data.parent)
                await timed_start(node, "after a kill" + ", cold" * is_cold)
            for is_cold in False, True:
                began_s = time.monotonic()
                await node.stop(_START_S_MAX)
                tell(f"stop: {time.monotonic() - began_s:.2f} s")
                if is_cold:
                    evict(data.parent)
                await timed_start(node, "after a stop" + ", cold" * is_cold)
            await node.stop(_START_S_MAX)
            before_bytes = data.stat().st_size
            words = *command, "compact", "--data-dir", data.parent.parent
            compacting = await asyncio.create_subprocess_exec(*words)
            assert await compacting.wait() == 0
            tell(
                f"a key takes {before_bytes / options.keys:.0f} bytes, and"
                f" {data.stat().st_size / options.keys:.0f} after `dynamo compact`"
            )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=400_000)
    parser.add_argument("--puts", type=int, default=500_000)
    parser.add_argument("--command", default="", help="another release's `dynamo`")
    with suppress(KeyboardInterrupt):
        asyncio.run(main(parser.parse_args()))
