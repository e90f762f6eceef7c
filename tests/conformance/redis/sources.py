"""What `dynamo import --from` may be given: a Redis Cluster, a replica, another product."""

import asyncio
import tempfile
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

from redis.crc import key_slot

from chaos.clusters.local.ports import free_ports
from tests.conformance.redis.real_server import redis_server
from tests.support.http_client import serving
from tests.support.redis_client import CLOSED, Error, RespClient, connected, front_end
from tests.unit.commands.running import run


async def until(client, command, part):
    """Wait until the reply to a command has this part."""
    async with asyncio.timeout(30):
        while part not in (await client.ask(*command) or b""):  # noqa: ASYNC110  Redis has no event
            await asyncio.sleep(0.02)


@asynccontextmanager
async def lab(folder):
    """A node to import into, and the servers that a test starts."""
    async with AsyncExitStack() as stack:
        new = await stack.enter_async_context(front_end())
        server = await stack.enter_async_context(serving(new.node))
        yield Lab(stack, folder, new.client, f"http://127.0.0.1:{server.port}")


class Lab:
    def __init__(self, stack, folder, new, url):
        self._stack, self._folder, self.new, self.url = stack, folder, new, url

    async def imports(self, source, *words, login="", end=""):
        url = source if isinstance(source, str) else f"redis://{login}127.0.0.1:{source.port}{end}"
        done = await run(self, "import", "--from", url, *words)
        assert isinstance(done.exception, SystemExit | None), done.exc_info
        return done

    async def redis(self, *options, config=None):
        folder = Path(tempfile.mkdtemp(dir=self._folder))
        if config:
            (folder / "conf").write_text(config)
        started = redis_server(folder, *options, config=["conf"] * bool(config))
        port = self._stack.enter_context(started)
        client = await self._stack.enter_async_context(connected(port))
        client.port = port
        return client

    async def replica_of(self, master, *options):
        await master.ask("CONFIG", "SET", "repl-diskless-sync-delay", 0)
        replica = await self.redis("--replicaof", "127.0.0.1", master.port, *options)
        await until(replica, ["INFO"], b"master_link_status:up")
        return replica

    async def cluster(self, keys):
        """Three masters with these keys, and a node without slots."""
        buses = free_ports(4)
        nodes = [await self.redis("--cluster-enabled", "yes", "--cluster-port", it) for it in buses]
        for index, node in enumerate(nodes[:3]):
            last = min(5462 * (index + 1), 16384) - 1
            await node.ask("CLUSTER", "ADDSLOTSRANGE", 5462 * index, last)
            await node.ask("CLUSTER", "SET-CONFIG-EPOCH", index + 1)
        for node in nodes:
            for other, bus in zip(nodes, buses, strict=True):
                await node.ask("CLUSTER", "MEET", "127.0.0.1", other.port, bus)
        for node in nodes:
            await until(node, ["CLUSTER", "INFO"], b"cluster_state:ok")
        for key in keys:
            assert await nodes[key_slot(key) // 5462].ask("SET", key, key, "EX", 600) == "OK"
        return nodes

    async def unlike(self, real, answer):
        """A server that is like `real`, except where `answer(*words)` is not None."""

        async def serve(reader, writer):
            client = RespClient(reader, writer)
            async with connected(real.port) as server:
                while (words := await client.read()) != CLOSED:
                    reply = answer(*words)
                    writer.write(_encoded(await server.ask(*words) if reply is None else reply))
            writer.close()

        listener = await asyncio.start_server(serve, "127.0.0.1", 0)
        self._stack.callback(listener.close)
        return SimpleNamespace(port=listener.sockets[0].getsockname()[1])


def _encoded(reply):
    match reply:
        case str():
            return b"%b%b\r\n" % (b"-" if isinstance(reply, Error) else b"+", reply.encode())
        case int():
            return b":%d\r\n" % reply
        case bytes():
            return b"$%d\r\n%b\r\n" % (len(reply), reply)
        case list():
            return b"*%d\r\n%b" % (len(reply), b"".join(map(_encoded, reply)))
    return b"$-1\r\n"
