"""INFO, with Redis's field names. `Keyspace` covers the cluster, the other sections this node.

A metric that the node does not have is left out. Only the sections that are asked for are made.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from dynamo.core.reports.keyspace import KeyCount
from dynamo.core.users.permissions import Permission
from dynamo.features.redis.rules.command import CommandPlan, Words
from dynamo.features.redis.rules.replies import Reply, VerbatimString
from dynamo.features.redis.server.commands.command import RedisClient
from dynamo.features.redis.server.commands.handshake import REDIS_VERSION
from dynamo.version import VERSION

_Fields = Mapping[str, object]

_FIELD_STEPS: Final = 2  # the `WorkBudget` cost of one field


def info(client: RedisClient, words: Words) -> CommandPlan:
    """INFO [section ...]."""
    titles = _section_titles(words)

    def render(_: object) -> Reply:
        texts = []
        for title in titles:
            fields = _SECTIONS[title](client)
            client.work_counter.steps += _FIELD_STEPS * len(fields)
            lines = (f"{name}:{value}\r\n" for name, value in fields.items())
            texts.append(f"# {title}\r\n{''.join(lines)}")
        text = "\r\n".join(texts)
        # ioredis disconnects from a "replica" whose INFO says role:master, but accepts an INFO
        # without a role.
        if len(words) == 1 and client.library.get(b"lib-name", b"").startswith(b"ioredis"):
            text = text.replace("role:master\r\n", "")
        return VerbatimString(text.encode())

    return CommandPlan((), render)


def prefetch_key_counts(
    client: RedisClient, words: Words, check: Awaitable[None] | None
) -> Awaitable[None] | None:
    """Return what must be awaited before INFO runs; None if nothing.

    That is the login `check`, and then a refresh of the key counts if the reply shows them.
    """

    async def count() -> None:
        if check is not None:
            await check
        await client.redis.databases.refresh_key_counts()

    return count() if {"Keyspace", "Dynamo"} & set(_section_titles(words)) else check


def _section_titles(words: Words) -> list[str]:
    asked = {word.lower() for word in words[1:]} or {b"default"}
    return [
        title
        for title in _SECTIONS
        if asked & {title.lower().encode(), b"all", b"everything"}
        or (b"default" in asked and title != "Commandstats")
    ]


def _server_section(client: RedisClient) -> _Fields:
    uptime_s = int(asyncio.get_running_loop().time() - client.totals.started_s)
    return {
        "redis_version": REDIS_VERSION,
        "dynamo_version": VERSION,
        "dynamo_node": client.api.config.node_id,
        "redis_mode": "standalone",
        "arch_bits": 64,
        "tcp_port": client.api.config.redis_port,
        "uptime_in_seconds": uptime_s,
        "uptime_in_days": uptime_s // 86400,
    }


def _memory_section(client: RedisClient) -> _Fields:
    memory_bytes = client.api.admin.resident_bytes()
    return {
        "used_memory": memory_bytes,
        "used_memory_human": f"{memory_bytes / 2**20:.2f}M",
        "used_memory_rss": memory_bytes,
        "maxmemory": 0,
        "maxmemory_policy": client.redis.databases.eviction_policy(client.database),
    }


def _stats_section(client: RedisClient) -> _Fields:
    totals = client.totals
    expired, evicted = client.redis.databases.expired_and_evicted_counts()
    kinds = Counter(topic.is_pattern for topic in client.redis.pubsub.topics())
    return {
        "total_connections_received": totals.accepted,
        "total_commands_processed": totals.commands,
        "total_net_input_bytes": totals.received_bytes,
        "total_net_output_bytes": totals.sent_bytes,
        "rejected_connections": totals.rejected,
        "expired_keys": expired,
        "evicted_keys": evicted,
        "keyspace_hits": client.redis.operations.hits,
        "keyspace_misses": client.redis.operations.misses,
        "pubsub_channels": kinds[False],
        "pubsub_patterns": kinds[True],
        "total_error_replies": totals.errors.by_code.total(),
    }


def _commandstats_section(client: RedisClient) -> _Fields:
    return {
        f"cmdstat_{name}": f"calls={usage.calls},usec={us:.0f},usec_per_call={us / usage.calls:.2f}"
        for name, usage in client.totals.activity.usage.items()
        for us in [usage.took_s * 1e6]
    }


def _key_counts(client: RedisClient) -> dict[str, KeyCount | None]:
    """The key counts of the databases that the client may see."""
    sees_all = client.has_permission(Permission.OBSERVE)
    return {
        f"db{database.bucket.decode()}": count
        for database, count in client.redis.databases.counts.items()
        if sees_all or client.has_permission(Permission.LIST_KEYS, database)
    }


def _keyspace_section(client: RedisClient) -> _Fields:
    return {
        name: f"keys={count.keys},expires={count.expiring},avg_ttl={count.mean_ttl_ms}"
        for name, count in _key_counts(client).items()
        if count and count.keys
    }


def _scopes_section(client: RedisClient) -> _Fields:
    """INFO's `Dynamo` section: which sections cover the cluster, and whether key counts are exact.

    These fields are not in `Keyspace`, because tools expect only databases there.
    """
    counts = _key_counts(client).values()
    accuracy = "estimated" if any(count and count.is_estimate for count in counts) else "counted"
    if not counts or None in counts:
        accuracy = "unknown"
    return {
        "dynamo_keyspace_scope": "cluster",
        "dynamo_keyspace_accuracy": accuracy,
        "dynamo_other_sections_scope": "node",
    }


_SECTIONS: Final[dict[str, Callable[[RedisClient], _Fields]]] = {
    "Server": _server_section,
    "Clients": lambda client: {
        "connected_clients": client.totals.open_count,
        "blocked_clients": client.redis.pops.blocked_clients,
    },
    "Memory": _memory_section,
    "Persistence": lambda client: {"loading": 1 if client.api.why_not_serving() else 0},
    "Stats": _stats_section,
    "Replication": lambda _: {"role": "master", "connected_slaves": 0},
    "Commandstats": _commandstats_section,
    "Errorstats": lambda client: {
        f"errorstat_{code}": f"count={n}" for code, n in client.totals.errors.by_code.items() if n
    },
    "Cluster": lambda _: {"cluster_enabled": 0},
    "Dynamo": _scopes_section,
    "Keyspace": _keyspace_section,
}
