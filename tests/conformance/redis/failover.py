"""Three real nodes, of which one fails while Redis clients write.

A writer is a program of any language. It gets the nodes as `host:port,host:port,...`, writes new
keys for ever, and prints `ok KEY` for each write that was acknowledged.
"""

import asyncio
import time
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import replace
from functools import partial
from itertools import pairwise, permutations

from chaos.clusters.local.ports import free_ports
from dynamo.core.ids import Address
from dynamo.local.cluster import LocalCluster
from tests.support.processes import eventually, free_base_port
from tests.support.redis_client import CLOSED, connected

HOST, NAMES = "127.0.0.1", ("n1", "n2", "n3")


class Nodes:
    """The cluster, whose nodes reach each other through relays that can drop everything."""

    def __init__(self, cluster, ports):
        self.cluster, self.ports, self.cut_off = cluster, ports, None

    async def relay(self, ends, reader, writer):
        async def carry(source, sink):
            with closing(sink), suppress(OSError):
                while data := await source.read(2**16):
                    if self.cut_off not in ends:
                        sink.write(data)

        with closing(writer), suppress(OSError):
            far = await asyncio.open_connection(*self.cluster.nodes[ends[1]].config.rpc_address)
            await asyncio.gather(carry(reader, far[1]), carry(far[0], writer))

    async def master(self):
        """The node that clients of this machine use, once all nodes take clients."""

        async def ask(name, *words):
            with suppress(OSError):
                async with connected(self.ports[name]) as client:
                    return await client.ask("SENTINEL", *words, "dynamo")
            return CLOSED

        async def all_know_all():
            answers = [await ask(name, "SENTINELS") for name in NAMES]
            return all(isinstance(others, list) and len(others) == 2 for others in answers)

        await eventually(all_know_all, within_s=60, what="each node lists the two others")
        (port,) = {int((await ask(name, "GET-MASTER-ADDR-BY-NAME"))[1]) for name in NAMES}
        return next(name for name in NAMES if self.ports[name] == port)

    @asynccontextmanager
    async def failed(self, name, fault):
        node = self.cluster.nodes[name]
        if fault == "killed":
            await node.kill()
            yield
            await node.restart()
        elif fault == "frozen":
            node.pause()
            yield
            node.resume()
        else:
            self.cut_off = name
            yield
            self.cut_off = None


@asynccontextmanager
async def three_nodes(directory):
    free = list(free_ports(9))
    ports = {name: free.pop() for name in NAMES}
    relays = {ends: Address(HOST, free.pop()) for ends in permutations(NAMES, 2)}

    def adjust(config):
        dialled = {to: at for (by, to), at in relays.items() if by == config.node_id}
        return replace(config, redis_port=ports[config.node_id], peer_addresses=dialled)

    nodes = Nodes(
        LocalCluster(directory, nodes=3, base_port=free_base_port(3), adjust=adjust), ports
    )
    async with AsyncExitStack() as stack:
        for ends, at in relays.items():
            stack.callback((await asyncio.start_server(partial(nodes.relay, ends), *at)).close)
        await stack.enter_async_context(nodes.cluster)
        yield nodes


class Writer:
    """What a writer has printed: acknowledged keys with their times, and other lines."""

    def __init__(self):
        self.acknowledged, self.errors = {}, []

    async def follow(self, output):
        async for line in output:
            if line.startswith(b"ok "):
                self.acknowledged[line[3:].strip()] = time.monotonic()
            else:
                self.errors.append(line)

    def since(self, start_s):
        return [at_s for at_s in self.acknowledged.values() if at_s > start_s]

    def pause_s(self, start_s):
        """The longest time without an acknowledged write, from then until now."""
        times_s = [start_s, *self.since(start_s), time.monotonic()]
        return max(later - earlier for earlier, later in pairwise(times_s))


@asynccontextmanager
async def _writing(command, addresses):
    process = await asyncio.create_subprocess_exec(
        *command, addresses, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    writer = Writer()
    following = asyncio.create_task(writer.follow(process.stdout))
    try:
        yield writer
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
        await following


async def outcomes(nodes, fault, commands, *, writes=20):
    """Fail the node that the writers use, which is also their first Sentinel.

    Returns for each the longest pause in seconds, the acknowledged keys that are missing, and the
    `Writer`. It is watched for `writes` more writes, or 30 s.
    """
    victim = await nodes.master()
    others = [name for name in NAMES if name != victim]
    addresses = ",".join(f"{HOST}:{nodes.ports[name]}" for name in (victim, *others))
    async with AsyncExitStack() as stack:
        writers = [await stack.enter_async_context(_writing(one, addresses)) for one in commands]

        def have_written(count, since_s):
            return lambda: all(len(one.since(since_s)) >= count for one in writers)

        try:
            await eventually(have_written(5, 0), within_s=90, what="all have begun")
        except AssertionError as error:
            error.add_note(str([one.errors[-5:] for one in writers if not one.acknowledged]))
            raise
        async with nodes.failed(victim, fault), connected(nodes.ports[others[0]]) as client:
            failed_s = time.monotonic()
            with suppress(AssertionError):  # the pause shows it
                await eventually(have_written(writes, failed_s), within_s=30, what="all go on")
            pauses_s = [one.pause_s(failed_s) for one in writers]
            await stack.aclose()
            lost = [
                [key for key in one.acknowledged if await client.ask("EXISTS", key) != 1]
                for one in writers
            ]
    return list(zip(pauses_s, lost, writers, strict=True))
