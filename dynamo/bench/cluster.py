"""The benchmark's setup requests: set `n_val`, and find keys' primaries and nodes' process ids."""

import asyncio
import json
from contextlib import suppress
from dataclasses import dataclass, replace
from ipaddress import ip_address

import aiohttp

from dynamo.bench.cpu import cpu_s
from dynamo.bench.plan import BenchPlan, NodeAddress
from dynamo.core.cluster.routing_table import RoutingTable, decode_routing_table
from dynamo.core.ids import Key, encode_key
from dynamo.errors import CodecError, ConfigError

_TIMEOUT = aiohttp.ClientTimeout(total=5.0)

ANSWERS_S = 10.0
"""The time limit for one setup task, such as setting `n_val`, however many nodes it tries."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeProcesses:
    """The processes of a cluster's nodes.

    Attributes:
        pids: the process ids of all nodes; empty if any of them is unknown.
        unknown: why a process id is unknown; "" if all are known.
    """

    pids: tuple[int, ...] = ()
    unknown: str = ""


def _session(plan: BenchPlan) -> aiohttp.ClientSession:
    connector = aiohttp.TCPConnector(ssl=plan.credentials.tls or True)
    return aiohttp.ClientSession(
        connector=connector, headers=plan.credentials.headers, timeout=_TIMEOUT
    )


def _scheme(plan: BenchPlan) -> str:
    """The URL scheme for discovered members: https if any of the given nodes uses it."""
    return "https" if any(node.scheme == "https" for node in plan.nodes) else "http"


async def set_n_val(plan: BenchPlan, n_val: int) -> None:
    """Set the bucket's `n_val` through the first node that accepts it.

    Raises:
        ConfigError: no node does.
    """
    body = json.dumps({"props": {"n_val": n_val}})
    headers = {"Content-Type": "application/json"}
    message = "no node responded in time"
    with suppress(TimeoutError):
        async with asyncio.timeout(ANSWERS_S):
            message = await _set_properties(plan, body, headers)
            if not message:
                return
    raise ConfigError(f"cannot set n_val of bucket {plan.bucket!r}: {message}")


async def _set_properties(plan: BenchPlan, body: str, headers: dict[str, str]) -> str:
    """PUT the properties to each node in turn. Returns "" on success, else the last failure."""
    message = "no nodes specified"
    async with _session(plan) as session:
        for node in plan.nodes:
            url = f"{node.url}{plan.bucket_path}/props"
            try:
                async with session.put(
                    url, data=body, headers=headers, allow_redirects=False
                ) as response:
                    if response.status == 204:
                        return ""
                    message = (
                        f"{node} responded with status {response.status}:"
                        f" {(await response.text())[:200]}"
                    )
            except (aiohttp.ClientError, TimeoutError) as error:
                message = f"{node} did not respond: {error}"
    return message


async def keys_by_primary(plan: BenchPlan, keys: list[bytes]) -> dict[NodeAddress, list[bytes]]:
    """Group the keys by the address of each key's first primary.

    Raises:
        ConfigError: no node reports the placement, or there are fewer connections than primaries.
    """
    table = await _fetch_placement(plan)
    try:
        members = {
            name: NodeAddress.parse(f"{_scheme(plan)}://{at}") for name, at in table.members.items()
        }
    except ValueError as error:
        raise ConfigError(f"--direct cannot use the address of a member: {error}") from error
    bucket = plan.bucket_type.encode(), plan.bucket.encode()
    shares: dict[NodeAddress, list[bytes]] = {}
    for key in keys:
        replicas = table.replicas_of(encode_key(Key(*bucket, key)))
        primary = next((members[name] for name in replicas if name in members), plan.nodes[0])
        shares.setdefault(primary, []).append(key)
    if plan.connections < len(shares):
        raise ConfigError(
            f"--direct requires at least one connection for each of the {len(shares)} nodes, got"
            f" {plan.connections}"
        )
    return shares


async def _fetch_placement(plan: BenchPlan) -> RoutingTable:
    with suppress(TimeoutError):
        async with asyncio.timeout(ANSWERS_S), _session(plan) as session:
            for node in plan.nodes:
                with suppress(aiohttp.ClientConnectorError, CodecError):
                    return decode_routing_table(await _get(session, node, "/admin/placement"))
    raise ConfigError("--direct requires /admin/placement, but no node returned it")


async def find_node_processes(plan: BenchPlan) -> NodeProcesses:
    """Find the process ids of all members, to measure their CPU time.

    This works only if all run on this machine and report their ids in `/stats`. Otherwise the
    result's `unknown` says why not.
    """
    try:
        async with asyncio.timeout(ANSWERS_S):
            return await _ask_all(plan)
    except TimeoutError:
        return NodeProcesses(unknown=f"not all nodes responded within {ANSWERS_S:g} s")


async def _ask_all(plan: BenchPlan) -> NodeProcesses:
    async with _session(plan) as session:
        nodes = await _fetch_members(session, plan)
        if not nodes:
            return NodeProcesses(unknown="no node returned the member list")
        pids = set()
        for node in nodes:
            if not _is_local(node):
                return NodeProcesses(unknown=f"node {node} is on another machine")
            if plan.credentials.headers and node not in plan.nodes:
                return NodeProcesses(
                    unknown=f"credentials are not sent to {node} unless you add it to --node"
                )
            try:
                stats = await _get(session, node, "/stats")
            except aiohttp.ClientConnectorError:
                continue  # a node that is down uses no CPU
            pid = stats.get("os_pid") if isinstance(stats, dict) else None
            if not isinstance(pid, int) or cpu_s([pid]) is None:
                return NodeProcesses(unknown=f"node {node} does not report its process ID")
            pids.add(pid)
    return NodeProcesses(pids=tuple(sorted(pids)))


async def _fetch_members(session: aiohttp.ClientSession, plan: BenchPlan) -> list[NodeAddress]:
    for node in plan.nodes:
        try:
            document = await _get(session, node, "/admin/members")
        except aiohttp.ClientConnectorError:
            continue
        try:
            return [replace(member, scheme=_scheme(plan)) for member in parse_members(document)]
        except ValueError:
            continue
    return []


async def _get(session: aiohttp.ClientSession, node: NodeAddress, path: str) -> object:
    """GET a JSON document from a node; None if it does not answer with status 200 and JSON."""
    try:
        async with session.get(f"{node.url}{path}", allow_redirects=False) as response:
            return json.loads(await response.read()) if response.status == 200 else None
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientError, TimeoutError, ValueError):
        return None


def parse_members(document: object) -> list[NodeAddress]:
    """The addresses of all nodes in a `/admin/members` document that are not removed.

    Raises:
        ValueError: not such a document.
    """
    members = document.get("members") if isinstance(document, dict) else None
    if not isinstance(members, list):
        raise ValueError(f"expected a list of members, got {document!r:.200}")
    nodes = []
    for member in members:
        if not isinstance(member, dict) or "http" not in member:
            raise ValueError(f"expected a member with an address, got {member!r:.200}")
        if member.get("state") != "removed":
            nodes.append(NodeAddress.parse(f"http://{member['http']}"))
    return nodes


def _is_local(node: NodeAddress) -> bool:
    try:
        return ip_address(node.host).is_loopback
    except ValueError:
        return node.host == "localhost"
