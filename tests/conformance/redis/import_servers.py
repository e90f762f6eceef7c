"""A Redis server and a node to import its data into."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

from tests.conformance.redis.real_server import redis_server
from tests.support.http_client import serving
from tests.support.redis_client import connected, front_end
from tests.unit.commands.running import run


@asynccontextmanager
async def both(tmp_path, *options, **settings):
    with redis_server(tmp_path, *options) as port:
        async with (
            front_end(**settings) as new,
            serving(new.node) as server,
            connected(port) as old,
        ):
            at = SimpleNamespace(url=f"http://127.0.0.1:{server.port}")
            at.old, at.new, at.node = old, new.client, new.node

            def imports(*words, login="", path=""):
                return run(at, "import", "--from", f"redis://{login}127.0.0.1:{port}{path}", *words)

            at.imports = imports
            yield at
