"""The relay's process, which takes Toxiproxy's options and runs until it is killed."""

import argparse
import asyncio
from pathlib import Path
from typing import Final

import msgspec
from aiohttp import web

from chaos.clusters.proxies.relay.bodies import ProxyBody
from chaos.clusters.proxies.relay.routes import Relay
from dynamo.system.processes import raise_open_file_limit

_OPEN_FILES: Final = 65_536  # the largest demo has 702 links, and two sockets for each connection


async def _serve(host: str, port: int, proxies: list[ProxyBody]) -> None:
    relay = Relay()
    for proxy in proxies:
        await relay.put_proxy(proxy)
    runner = web.AppRunner(relay.application, access_log=None)
    await runner.setup()
    await web.TCPSite(runner, host, port).start()
    await asyncio.Future()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-host", required=True, help="address for the HTTP API to listen on")
    parser.add_argument("-port", required=True, type=int)
    parser.add_argument(
        "-config", required=True, type=Path, help="JSON file listing the initial proxies"
    )
    options = parser.parse_args()
    raise_open_file_limit(_OPEN_FILES)
    first_proxies = msgspec.json.decode(options.config.read_bytes(), type=list[ProxyBody])
    asyncio.run(_serve(options.host, options.port, first_proxies))
