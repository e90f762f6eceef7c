"""SENTINEL: every node answers as a Redis Sentinel that watches one master, named as the cluster.

Any node serves all keys, so "the master" is only the node that this client should use: among the
nodes that accept clients, the one with the highest hash of its name and the client's address
(rendezvous hashing). Clients are spread, nodes with the same view of the cluster give the same
answer, and a failure moves only the clients of the failed node. If two nodes disagree, no promise
of the store is affected.

"The replicas" are the nodes that follow in this order. They serve all keys too, and are not behind.
"""

import hashlib
import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from dynamo.core.ids import Address, NodeId
from dynamo.features.redis.rules.command import Words
from dynamo.features.redis.rules.replies import EncodedReply, Failure, Reply, quote_argument
from dynamo.features.redis.server.commands import subscriptions
from dynamo.features.redis.server.commands.command import RedisClient, Runner, hang_up

log = logging.getLogger(__name__)

OTHERS_MAX: Final = 8
"""The most replicas or other Sentinels that are listed. Some clients connect to each."""


class _Server(NamedTuple):
    node: NodeId
    address: Address

    @property
    def host_and_port(self) -> list[bytes]:
        return [self.address.host.encode(), b"%d" % self.address.port]

    def fields(self, name: bytes, flags: bytes) -> dict[bytes, Reply]:
        host, port = self.host_and_port
        run_id = hashlib.blake2b(self.node.encode(), digest_size=20).hexdigest().encode()
        return {b"name": name, b"ip": host, b"port": port, b"runid": run_id, b"flags": flags}


def _ranked_servers(client: RedisClient, nodes: Mapping[NodeId, Address]) -> list[_Server]:
    """The nodes in the order in which this client should use them."""
    host = client.origin.host.removeprefix("::ffff:")  # so that IPv4 and IPv6 listeners agree

    def score(node: NodeId) -> bytes:
        return hashlib.blake2b(f"{node} {host}".encode(), digest_size=8).digest()

    return [_Server(node, nodes[node]) for node in sorted(nodes, key=score, reverse=True)]


def _subcommand_runner(render: Callable[[RedisClient, Sequence[_Server]], Reply]) -> Runner:
    """Make the function that runs a SENTINEL subcommand, and replies with `render`.

    If the command names a master, that must be the cluster's name.
    """

    async def run(client: RedisClient, words: Words) -> Reply:
        api = client.api
        if len(words) > 2 and words[2] != api.cluster_name.encode():
            raise Failure(
                f"ERR No such master with that name: this cluster is '{api.cluster_name}',"
                f" not '{quote_argument(words[2])}'"
            )
        if servers := _ranked_servers(client, api.readiness.redis_nodes()):
            return render(client, servers)
        if not api.why_not_serving():
            # Raise instead of hanging up, since no other node could serve the client either.
            api.readiness.require_redis_databases()
        return hang_up(client)

    return run


def _other_servers(client: RedisClient, servers: Sequence[_Server]) -> Sequence[_Server]:
    return [server for server in servers if server.node != client.api.config.node_id][:OTHERS_MAX]


def _followers(servers: Sequence[_Server]) -> Sequence[_Server]:
    """The nodes to report as replicas.

    The node of a one-node cluster is reported as its own replica, since some clients need one.
    """
    return servers[1 : 1 + OTHERS_MAX] or servers


def _replicas(_: RedisClient, servers: Sequence[_Server]) -> Reply:
    host, port = servers[0].host_and_port
    link = {
        b"role-reported": b"slave",
        b"master-link-status": b"ok",
        b"master-host": host,
        b"master-port": port,
        b"slave-priority": b"100",
    }
    return [
        server.fields(str(server.address).encode(), b"slave") | link
        for server in _followers(servers)
    ]


def _master(client: RedisClient, servers: Sequence[_Server]) -> Reply:
    return servers[0].fields(client.api.cluster_name.encode(), b"master") | {
        b"role-reported": b"master",
        b"num-slaves": b"%d" % len(_followers(servers)),
        b"num-other-sentinels": b"%d" % len(_other_servers(client, servers)),
        b"quorum": b"1",
    }


def _sentinels(client: RedisClient, servers: Sequence[_Server]) -> Reply:
    return [
        server.fields(server.node.encode(), b"sentinel")
        for server in _other_servers(client, servers)
    ]


_address: Final = _subcommand_runner(lambda _, servers: servers[0].host_and_port)
master: Final = _subcommand_runner(_master)
masters: Final = _subcommand_runner(lambda client, servers: [_master(client, servers)])
sentinels: Final = _subcommand_runner(_sentinels)
replicas: Final = _subcommand_runner(_replicas)


async def get_master_address(client: RedisClient, words: Words) -> Reply:
    """SENTINEL GET-MASTER-ADDR-BY-NAME name.

    Returns null for an unknown name, as clients expect.
    """
    try:
        return await _address(client, words)
    except Failure:
        api = client.api
        asked = words[2][:128].decode(errors="replace")
        if not client.totals.log_rates.acquire_or_get_wait_s("master", 1, api.stopwatch_s()):
            fields = {"client": client.origin.host, "asked": asked, "master": api.cluster_name}
            log.warning("Sentinel request for an unknown master", extra=fields)
        return EncodedReply(b"*-1\r\n") if client.protocol == 2 else None


def send_failover_events(
    client: RedisClient, before: Mapping[NodeId, Address], now: Mapping[NodeId, Address]
) -> None:
    """Send a subscriber the Sentinel events for the nodes that went down or came up.

    `+switch-master` is always sent, even if the node to use has not changed.
    """
    send = partial(subscriptions.send_sentinel_event, client)
    name = client.api.cluster_name.encode()
    old, new = (_ranked_servers(client, nodes)[: 1 + OTHERS_MAX] for nodes in (before, now))
    old_master = [name, *old[0].host_and_port]
    if old[0].node not in now:
        send(b"+sdown", b"master", *old_master)
        send(b"+odown", b"master", *old_master, b"#quorum 1/1")
    for event, servers, others in ((b"+sdown", old[1:], now), (b"-sdown", new, before)):
        for server in servers:
            if others.get(server.node) != server.address:
                replica = [str(server.address).encode(), *server.host_and_port]
                send(event, b"slave", *replica, b"@", *old_master)
    send(b"+switch-master", *old_master, *new[0].host_and_port)
