"""Adds latency between the nodes of a local cluster, with a proxy in front of each peer port."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from dataclasses import replace

from dynamo.core.ids import Address
from dynamo.local.cluster import RPC_PORT_OFFSET, Adjust
from dynamo.local.regions import DelayProxy


@contextmanager
def delayed_links(base_port: int, nodes: int, round_trip_s: float) -> Iterator[Adjust]:
    """Run the proxies in a thread, and yield the `adjust` option for the `LocalCluster`.

    The proxies listen on the ports that follow the nodes' peer ports.
    """
    proxy = DelayProxy(round_trip_s / 2)
    listeners = AsyncExitStack()
    addresses = {}
    with asyncio.Runner() as runner:
        for node in range(nodes):
            target = Address("127.0.0.1", base_port + RPC_PORT_OFFSET + node)
            listener = proxy.listen_for(target, target.port + nodes)
            addresses[f"n{node + 1}"] = runner.run(listeners.enter_async_context(listener))
        loop = runner.get_loop()
        thread = threading.Thread(target=loop.run_forever)
        thread.start()
        try:
            yield lambda config: replace(config, peer_addresses=addresses)
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            runner.run(listeners.aclose())
