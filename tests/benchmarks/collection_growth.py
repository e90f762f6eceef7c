"""Compares the cost of a command on a key of ten members and on a large one, for three nodes.

python -m tests.benchmarks.collection_growth [--members 100000]
"""

import argparse
import asyncio
import tempfile
from pathlib import Path
from statistics import median

import uvloop

from dynamo.bench.cpu import cpu_s
from tests.benchmarks.figures import tell
from tests.benchmarks.leaderboard import three_nodes
from tests.conformance.redis.real_server import redis_server
from tests.support.processes import dynamo
from tests.support.redis_client import Error, connected

ROUNDS, STEPS = 3, 300
COMMANDS = (
    "HSET h{size} {member} {step:016}",
    "HGET h{size} {member}",
    "ZADD z{size} {step}.5 {member}",
    "ZINCRBY z{size} 1 {member}",
    "ZRANK z{size} {member}",
)


def member(number):
    return f"user:{number:07}"


async def fill(cluster, folder, sizes):
    with redis_server(folder) as source:
        async with connected(source) as client:
            for size in sizes:
                for at in range(0, size, 1000):
                    some = range(at, min(at + 1000, size))
                    fields = (word for n in some for word in (member(n), f"{n:016}"))
                    scores = (word for n in some for word in (n * 7919 % 100_003, member(n)))
                    await client.pipeline(
                        ("HSET", f"h{size}", *fields), ("ZADD", f"z{size}", *scores)
                    )
        url = f"redis://127.0.0.1:{source}"
        async with dynamo("import", "--from", url, "--node", cluster.urls[0]) as command:
            _, errors = await command.process.communicate()
        assert command.process.returncode == 0, errors.decode()


async def sent_and_stored_bytes(cluster):
    stats = []
    for node in cluster.nodes.values():
        async with node.client(60) as client:
            stats.append(await client.stats())
    return [
        sum(one[f"{name}_total"] for one in stats) for name in ("peer_bytes_out", "commit_bytes")
    ]


async def cost(cluster, ports, command, size, steps):
    """CPU in µs, bytes between the nodes and bytes to the disks, through each node in turn."""
    pids, before = (
        [node.pid for node in cluster.nodes.values()],
        await sent_and_stored_bytes(cluster),
    )
    before_s = cpu_s(pids)
    for at, port in enumerate(ports):
        async with connected(port) as client:
            for step in steps[at :: len(ports)]:
                words = command.format(size=size, step=step, member=member(step * 7919 % size))
                assert not isinstance(reply := await client.ask(*words.split()), Error), reply
    await asyncio.sleep(0.03)  # for the third replica
    used_us, after = 1e6 * (cpu_s(pids) - before_s), await sent_and_stored_bytes(cluster)
    return [total / len(steps) for total in (used_us, after[0] - before[0], after[1] - before[1])]


async def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--members", type=int, default=100_000)
    sizes = 10, parser.parse_args().members
    with tempfile.TemporaryDirectory() as name:
        async with three_nodes(Path(name, "nodes")) as (cluster, ports):
            await fill(cluster, name, sizes)
            for command in COMMANDS:
                costs = {size: [] for size in sizes}
                for at in range(ROUNDS):
                    steps = range(STEPS * at, STEPS * (at + 1))
                    for size, found in costs.items():
                        found.append(await cost(cluster, ports, command, size, steps))
                for size, found in costs.items():
                    cpu_us, sent, stored = map(median, zip(*found, strict=True))
                    figures = f"{cpu_us:7.0f} µs {sent:7.0f} B sent {stored:7.0f} B stored"
                    tell(f"{command.split()[0]:<8}{size:>9} {figures}")


if __name__ == "__main__":
    uvloop.run(main())
