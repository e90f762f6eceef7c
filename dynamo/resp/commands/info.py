"""INFO: the figures of this node, under Redis's names.

A figure that the node does not have is left out. So there is no `Keyspace`: a node holds only some
of the keys, and DBSIZE has to list them.
"""

import asyncio
from typing import Final

from dynamo.core.commands.command import Plan, Words, ready
from dynamo.core.commands.replies import Prose
from dynamo.resp.commands.command import Client
from dynamo.resp.commands.handshake import REDIS_VERSION
from dynamo.version import VERSION

_ALL: Final = frozenset({b"all", b"default", b"everything"})


def info(client: Client, words: Words) -> Plan:
    """INFO [section ...]."""
    asked = {word.lower() for word in words[1:]}
    texts = [
        f"# {title}\r\n" + "".join(f"{name}:{value}\r\n" for name, value in fields.items())
        for title, fields in _sections(client).items()
        if not asked or asked & _ALL or title.lower().encode() in asked
    ]
    return ready(Prose("\r\n".join(texts).encode()))


def _sections(client: Client) -> dict[str, dict[str, object]]:
    api, totals = client.api, client.totals
    uptime_s = int(asyncio.get_running_loop().time() - totals.started_s)
    memory_bytes = api.admin.resident_bytes()
    return {
        "Server": {
            "redis_version": REDIS_VERSION,
            "dynamo_version": VERSION,
            "dynamo_node": api.config.node_id,
            "redis_mode": "standalone",
            "arch_bits": 64,
            "tcp_port": api.config.redis_port,
            "uptime_in_seconds": uptime_s,
            "uptime_in_days": uptime_s // 86400,
        },
        "Clients": {"connected_clients": totals.open, "blocked_clients": 0},
        "Memory": {
            "used_memory": memory_bytes,
            "used_memory_human": f"{memory_bytes / 2**20:.2f}M",
            "used_memory_rss": memory_bytes,
            "maxmemory": 0,
            "maxmemory_policy": "noeviction",
        },
        "Persistence": {"loading": int(not api.serving)},
        "Stats": {
            "total_connections_received": totals.made,
            "total_commands_processed": totals.commands,
            "evicted_keys": 0,
        },
        "Replication": {"role": "master", "connected_slaves": 0},
        "Cluster": {"cluster_enabled": 0},
    }
