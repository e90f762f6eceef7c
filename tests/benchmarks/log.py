"""Measures the log of one store: recovery, checkpoints, and a stream that outruns LMDB.

    python -m tests.benchmarks.log [--keys 200000] [--rate 5000] [--stream-mb 1000]

Prints how long the largest log takes to open; the latency of commits at a steady rate, with and
without a checkpoint at work; and speed, latency and memory of batches of 1 MB sent as fast as they
are taken. No test: on a machine that is busy otherwise the figures are worthless.
"""

import argparse
import asyncio
import os
import random
import tempfile
import threading
import time
from contextlib import closing
from pathlib import Path

from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.disk.lmdb_store import CheckpointPosition, LmdbStore
from dynamo.storage.disk.log.frames import encode_body
from dynamo.storage.disk.log.log_files import LogWriter, create_log
from dynamo.storage.disk.log.logged_store import LogLimits
from dynamo.storage.engine import PutRow
from dynamo.storage.tables import Table
from tests.benchmarks.figures import memory_mb, tell
from tests.unit.storage.engines import committed


def new_objects(count, value_bytes):
    """The writes of so many objects in 256 partitions, each with its entry for the trees."""
    return [
        PutRow(table, b"\0" + random.randbytes(25), bytes(size))
        for _ in range(count)
        for table, size in ((Table.OBJECTS, value_bytes), (Table.TREES, 16))
    ]


async def timed(engine, batch):
    began_s = time.monotonic()
    assert await committed(engine, *batch) is None
    return time.monotonic() - began_s


def spread(times_s):
    ms = sorted(1000 * time_s for time_s in times_s)
    return f"p50 {ms[len(ms) // 2]:.1f}, p99 {ms[len(ms) * 99 // 100]:.1f}, most {ms[-1]:.1f} ms"


async def recovery(path, _):
    mark = CheckpointPosition(1, b"measured")
    create_log(path, mark.salt)
    with closing(LmdbStore(path, sync=True, map_bytes_max=2**30)) as store:
        store.write({}, mark)
    with closing(LogWriter(path, mark, sync=True)) as log:
        for _ in range(2):
            for _ in range(LogLimits().keys_max // 512):
                log.append(encode_body([new_objects(256, 400)]))
            log.rotate()
    began_s = time.monotonic()
    engine = LmdbEngine(path)
    opened_s = time.monotonic()
    await engine.close()
    closed_s = time.monotonic()
    tell(
        f"two full generations: open {opened_s - began_s:.2f} s, close {closed_s - opened_s:.2f} s"
    )


async def checkpoints(path, options):
    engine = LmdbEngine(path)
    times_s = {}
    began_s = time.monotonic()
    for number in range(0, options.keys, 10):
        await asyncio.sleep(began_s + number / options.rate - time.monotonic())
        at_work = any(thread.name == "checkpoint" for thread in threading.enumerate())
        times_s.setdefault(at_work, []).append(await timed(engine, new_objects(10, 180)))
    await engine.close()
    for at_work, some in times_s.items():
        tell(
            f"{len(some)} commits {'during' if at_work else 'between'} checkpoints: {spread(some)}"
        )
    tell(f"all commits: {spread(one for some in times_s.values() for one in some)}")


async def stream(path, options):
    engine = LmdbEngine(path)
    times_s, most_mb = [], 0
    for _ in range(options.stream_mb):
        times_s.append(await timed(engine, new_objects(250, 4000)))
        most_mb = max(most_mb, memory_mb(os.getpid())["Anon"])
    await engine.close()
    speed = options.stream_mb / sum(times_s)
    tell(f"stream: {speed:.0f} MB/s, a batch {spread(times_s)}, memory {most_mb:.0f} MB")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=200_000, help="written at the steady rate")
    parser.add_argument("--rate", type=float, default=5000, help="objects a second")
    parser.add_argument("--stream-mb", type=int, default=1000)
    options = parser.parse_args()
    for measure in (stream, checkpoints, recovery):
        with tempfile.TemporaryDirectory() as directory:
            asyncio.run(measure(Path(directory), options))


if __name__ == "__main__":
    main()
