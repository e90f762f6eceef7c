"""Runs operators' commands on three nodes, and records their exit statuses and effects."""

import asyncio
import subprocess

from dynamo import Client, Refused
from tests.support.processes import eventually

COMMAND_S_MAX = 180
BUCKETS = ["sessions", "cache", "drafts"]
TTL = {"ttl_s": 3600}
KILL = ("a node fails", None, None)

# Each row has the step's name, its command, and a bucket to inspect afterwards.
ON_SOURCE = [
    ("status", "status --check --wait-s 60", None),
    ("dump", "dump healthy.dump", None),
    ("flush", "bucket flush --yes cache", "cache"),
    KILL,
    ("status with a node down", "status --check", None),
    ("dump with a node down", "dump --retry 5 degraded.dump", None),
    ("flush with a node down", "bucket flush --yes drafts", "drafts"),
]
ON_NEW_CLUSTER = [
    ("restore", "restore healthy.dump", "sessions"),
    KILL,
    ("restore with a node down", "restore --retry 5 degraded.dump", None),
]


async def run_commands(version, sample):
    """Back up a cluster whose buckets inherit a TTL, and restore it into one without a TTL."""
    async with version.cluster(3, sample) as nodes, Client([nodes[0].url]) as client:
        try:
            await client.update_bucket_type("default", TTL)
        except Refused:  # 0.6.0 cannot change the default type
            for name in BUCKETS:
                await client.bucket(name).set_properties(TTL)
        for name in BUCKETS:
            await client.bucket(name).put("k", b"v", pw=3)
        outcomes = await _run_table(ON_SOURCE, version, nodes, client)
    async with version.cluster(3, sample) as nodes, Client([nodes[0].url]) as client:
        return outcomes | await _run_table(ON_NEW_CLUSTER, version, nodes, client)


async def _run_table(table, version, nodes, client):
    outcomes = {}
    for name, words, bucket_name in table:
        if words is None:
            await _kill(nodes[-1], client)
            continue
        command = version.command("dynamo", *words.split(), "--node", nodes[0].url)
        finished = await asyncio.to_thread(
            subprocess.run, command, cwd=version.home, capture_output=True, timeout=COMMAND_S_MAX
        )
        result = f"exits with {finished.returncode}"
        if bucket_name:
            bucket = client.bucket(bucket_name)
            bodies = [value.body for value in (await bucket.get("k")).values]
            result += f"; stored {bodies}; ttl_s={(await bucket.properties()).get('ttl_s')}"
        outcomes[f"commands: {name}"] = result, bool(finished.stderr)
    return outcomes


async def _kill(node, client):
    async def is_detected():
        return any(member["opinion"] == "down" for member in (await client.members())["members"])

    node.process.kill()
    await eventually(is_detected, within_s=60, what=f"{node.name} is reported as down")
