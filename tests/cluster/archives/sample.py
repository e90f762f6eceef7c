"""The sample data in a release's archive: how it is written, and how it is read back.

Everything here uses plain HTTP and Redis requests, which every release understands.
"""

import email
import json

import aiohttp

from tests.support.redis_client import Error, connected

TTL_S = 300_000_000
JSON = {"Content-Type": "application/json"}
TEXT = {"Content-Type": "text/plain"}
SHOWN_HEADERS = ("content-type", "x-riak-meta-", "x-riak-index-")

DORMANT_BUCKETS = ("/buckets/dormant", "/types/dormant/buckets/b")
"""These have the properties that their release stored but ignored: one itself, one by its type."""

DORMANT_PROPERTIES = {
    "ttl_s": (60, (0, 2)),
    "ttl_jitter": (0.5, (0, 2)),
    "eviction": ("allkeys-random", (0, 4)),
}
"""The value of each property, and the first release in which it has an effect."""

DATATYPE_UPDATES = {
    "counter": [{"increment": 10}, {"increment": -3}],
    "set": [{"add_all": ["kept", "removed", "Grüße"]}, {"remove": "removed"}],
    "gset": [{"add_all": ["a", "b"]}],
    "hll": [{"add_all": list("abcdefg")}],
    "map": [
        {"update": {"n_counter": 2, "r_register": "text", "f_flag": "enable"}},
        {"update": {"inner_map": {"update": {"s_set": {"add": "member"}}}}},
    ],
}


class Connection:
    """The HTTP and Redis ports of one node."""

    def __init__(self, session, redis_port):
        self._session = session
        self._redis_port = redis_port

    async def send(self, method, path, body=None, headers=TEXT):
        async with self._session.request(method, path, data=body, headers=headers) as response:
            assert response.status in (200, 201, 204), (method, path, await response.text())

    async def send_json(self, method, path, body):
        await self.send(method, path, json.dumps(body), JSON)

    async def command(self, *words):
        async with connected(self._redis_port) as redis:
            reply = await redis.ask(*words)
        assert not isinstance(reply, Error), (words[:2], reply)
        return _as_json(reply)

    async def get_json(self, path):
        async with self._session.get(path, raise_for_status=True) as response:
            return await response.json()

    async def read(self, kind, *arguments):
        """The result of a read as JSON, without what may differ between releases."""
        match kind, *arguments:
            case "object", path:
                return await self._read_object(path)
            case "properties", path, names:
                properties = (await self.get_json(f"{path}/props"))["props"]
                return {name: properties.get(name) for name in names}
            case "field", path, name:
                value = (await self.get_json(path))[name]
                return sorted(value) if isinstance(value, list) else value
            case "redis", "HGETALL", key:
                reply = await self.command("HGETALL", key)
                return dict(zip(reply[::2], reply[1::2], strict=True))
            case "redis", "SMEMBERS" | "KEYS", _:
                return sorted(await self.command(*arguments))
        return await self.command(*arguments)

    async def _read_object(self, path):
        async with self._session.get(path, headers={"Accept": "*/*, multipart/mixed"}) as response:
            body = await response.read()
        if response.status == 404:
            return []
        assert response.status in (200, 300), (path, body)
        if response.status == 200:
            return [_describe_value(response.headers, body)]
        head = f"Content-Type: {response.headers['Content-Type']}\r\n\r\n".encode()
        parts = email.message_from_bytes(head + body).get_payload()
        siblings = [_describe_value(part, part.get_payload(decode=True)) for part in parts]
        return sorted(siblings, key=lambda sibling: sibling["body"])


def open_session(url):
    return aiohttp.ClientSession(url, timeout=aiohttp.ClientTimeout(total=60))


def _describe_value(headers, body):
    headers = {name.lower(): text for name, text in headers.items()}
    return {
        "body": _as_json(body),
        "headers": {name: text for name, text in headers.items() if name.startswith(SHOWN_HEADERS)},
        "expires": "x-dynamo-ttl" in headers,
    }


def _as_json(reply):
    if isinstance(reply, list):
        return [_as_json(item) for item in reply]
    return reply.decode("latin-1") if isinstance(reply, bytes) else reply


def dormant_properties(version):
    return {name: value for name, (value, since) in DORMANT_PROPERTIES.items() if version < since}


def bucket_types(version):
    """The properties of the bucket types that a release creates before `write_sample`."""
    types = {"carts": {"allow_mult": True, "owner": "shop"}, "dormant": dormant_properties(version)}
    if version >= (0, 2):
        types |= {kind: {"datatype": kind} for kind in DATATYPE_UPDATES}
    if version >= (0, 6):
        types["consistent"] = {"consistent": True}
    return types


async def write_sample(node, version, prefix):
    """Write keys that start with `prefix`. Returns the arguments of the reads that show them."""
    reads = []
    for since, write in _WRITERS:
        if version >= since:
            reads += await write(node, prefix)
    for bucket in DORMANT_BUCKETS:
        await node.send("PUT", f"{bucket}/keys/{prefix}", b"must stay")
        reads.append(["object", f"{bucket}/keys/{prefix}"])
    return reads


async def _write_objects(node, prefix):
    plain = f"/buckets/plain/keys/{prefix}"
    cart = f"/types/carts/buckets/b/keys/{prefix}"
    metadata = {"Content-Type": "image/png", "X-Riak-Meta-Author": "alice"}
    await node.send("PUT", f"{plain}-binary", bytes(range(256)), metadata)
    await node.send("PUT", f"{plain}-empty", b"")
    await node.send("PUT", f"{plain}-gr%C3%BC%C3%9Fe%2F", b"an escaped key")
    await node.send("PUT", f"{plain}-compressible", b"compressed from release 0.5.0 on. " * 100)
    for body in b"old", b"new":
        await node.send("PUT", f"{plain}-overwritten", body)
    await node.send("PUT", f"{plain}-deleted", b"old")
    await node.send("DELETE", f"{plain}-deleted")
    await node.send("PUT", cart, b"apples")
    await node.send("PUT", cart, b"pears", metadata)
    names = "binary", "empty", "gr%C3%BC%C3%9Fe%2F", "compressible", "overwritten", "deleted"
    return [
        *(["object", f"{plain}-{name}"] for name in names),
        ["object", cart],
        ["field", "/buckets/plain/keys?keys=true", "keys"],
        ["properties", "/types/carts", ["allow_mult", "owner"]],
    ]


async def _write_properties(node, prefix):
    properties = {"allow_mult": True, "notfound_ok": False, "r": "all", "colour": ["red", 1]}
    path = f"/buckets/{prefix}/props?allow_unknown=true"
    await node.send_json("PUT", path, {"props": properties})
    return [["properties", f"/buckets/{prefix}", list(properties)]]


async def _write_expiring_objects(node, prefix):
    bucket = f"/buckets/{prefix}-expiring"
    await node.send_json("PUT", f"{bucket}/props", {"props": {"ttl_s": TTL_S}})
    queries = {"default": "", "never": "?ttl_s=0", "expired": "?ttl_s=0.001"}
    for key, query in queries.items():
        await node.send("PUT", f"{bucket}/keys/{key}{query}", key)
    reads = [["object", f"{bucket}/keys/{key}"] for key in queries]
    return [*reads, ["properties", bucket, ["ttl_s"]]]


async def _write_datatypes(node, prefix):
    reads = []
    for kind, updates in DATATYPE_UPDATES.items():
        path = f"/types/{kind}/buckets/b/datatypes/{prefix}"
        for update in updates:
            await node.send_json("POST", path, update)
        reads.append(["field", path, "value"])
    return reads


async def _run_commands(node, prefix, writes, reads):
    """Run commands that are given as text, each with its key as the second word."""

    def split(command):
        name, key, *arguments = command.split()
        return [name, f"{prefix}-{key}", *arguments]

    for command in writes:
        await node.command(*split(command))
    return [["redis", *split(command)] for command in reads]


async def _write_redis_keys(node, prefix):
    writes = [
        *("SET string text", f"SET expiring text EX {TTL_S}", "SET expired text PX 1"),
        *("SET deleted text", "DEL deleted", "INCRBY number 7", "DECR number"),
        *("HSET hash kept 1 removed 2", "HDEL hash removed", "HINCRBY hash kept 3"),
        *("SADD set kept removed", "SREM set removed"),
        # From release 0.4.0 on, a collection of this size is stored in chunks.
        "HSET large " + " ".join(f"field-{number} value-{number}" for number in range(400)),
        "HDEL large field-7",
    ]
    reads = [f"GET {key}" for key in ("string", "expiring", "expired", "deleted", "number")]
    reads += ["PEXPIRETIME expiring", "HGETALL hash", "SMEMBERS set", "HGETALL large", "KEYS *"]
    return await _run_commands(node, prefix, writes, reads)


async def _write_indexes(node, prefix):
    bucket = f"/buckets/{prefix}-indexed"
    for number in range(4):
        terms = {"X-Riak-Index-user_bin": f"u{number % 2}", "X-Riak-Index-age_int": str(number)}
        await node.send("PUT", f"{bucket}/keys/k{number}", b"indexed", TEXT | terms)
    return [
        ["object", f"{bucket}/keys/k1"],
        ["field", f"{bucket}/index/user_bin/u1", "keys"],
        ["field", f"{bucket}/index/age_int/1/2", "keys"],
    ]


async def _write_sorted_set(node, prefix):
    writes = ["ZADD scores 1.5 a -inf b 5 removed", "ZREM scores removed", "ZINCRBY scores 0.25 a"]
    return await _run_commands(node, prefix, writes, ["ZRANGE scores 0 -1 WITHSCORES"])


async def _write_list(node, prefix):
    writes = ["RPUSH list a b c", "LPOP list", "LPUSH list d"]
    return await _run_commands(node, prefix, writes, ["LRANGE list 0 -1"])


async def _write_consistent_objects(node, prefix):
    path = f"/types/consistent/buckets/b/keys/{prefix}"
    await node.send("PUT", path, b"agreed")
    return [["object", path], ["properties", "/types/consistent", ["consistent"]]]


async def _write_with_the_default_policy(node, prefix):
    path = f"/buckets/{prefix}-default/keys"
    for key in "siblings", "overwritten", "half-deleted":
        await node.send("PUT", f"{path}/{key}", b"read")
        context = {"X-Riak-Vclock": (await node.get_json(f"{path}/{key}/versions"))["context"]}
        await node.send("PUT", f"{path}/{key}", b"first", TEXT | context)
        if key == "half-deleted":
            await node.send("DELETE", f"{path}/{key}", headers=context)
        else:
            await node.send("PUT", f"{path}/{key}", b"second", TEXT | context)
    await node.send("PUT", f"{path}/overwritten", b"only")
    await node.send("PUT", f"{path}/claimed", b"winner", TEXT | {"If-None-Match": "*"})
    keys = "siblings", "overwritten", "half-deleted", "claimed"
    return [["object", f"{path}/{key}"] for key in keys]


async def _write_transactions(node, prefix):
    bucket = {"type": "consistent", "bucket": f"{prefix}-transactions"}
    path = f"/types/consistent/buckets/{prefix}-transactions/keys"
    await node.send("PUT", f"{path}/deleted", b"old")
    entries = {"key": "written", "value": "new"}, {"key": "deleted", "action": "delete"}
    await node.send_json("POST", "/transactions", {"keys": [bucket | entry for entry in entries]})
    a, b, c, renamed = keys = [f"{prefix}-atomic-{name}" for name in ("a", "b", "c", "renamed")]
    await node.command("MSET", a, "1", b, "2", c, "3")
    await node.command("DEL", a, renamed)
    await node.command("RENAME", b, renamed)
    return [["object", f"{path}/written"], ["object", f"{path}/deleted"], ["redis", "MGET", *keys]]


async def _write_updates(node, prefix):
    """Write an ordered update that keeps its attributes, and a lease on a missing key."""
    path = f"/buckets/{prefix}-updated/keys"
    attributes = {"X-Riak-Meta-Author": "alice", "X-Riak-Index-team_bin": "red"}
    await node.send("PUT", f"{path}/kept?ttl_s={TTL_S}", b"old", TEXT | attributes)
    await node.send("PUT", f"{path}/kept?keep=all", b"new", TEXT | {"If-Match": "*"})
    await node.send("POST", f"{path}/leased/lease")
    return [["object", f"{path}/kept"], ["object", f"{path}/leased"]]


_WRITERS = (
    ((0, 1), _write_objects),
    ((0, 1), _write_properties),
    ((0, 2), _write_expiring_objects),
    ((0, 2), _write_datatypes),
    ((0, 2), _write_redis_keys),
    ((0, 3), _write_indexes),
    ((0, 3), _write_sorted_set),
    ((0, 4), _write_list),
    ((0, 6), _write_consistent_objects),
    ((0, 14), _write_with_the_default_policy),
    ((0, 15), _write_transactions),
    ((0, 15), _write_updates),
)
"""Each part of the sample, with the first release that can write it."""
