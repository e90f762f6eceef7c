"""A few keys in two consistent buckets: sends HTTP requests for them, and records their history.

Each request enters the history as commands of `transactions/model.py`, and all attempts of a
retried request are one call. So `transactions/history.py` also detects a transaction that is
applied twice, or after its client has got a 412.
"""

import asyncio
import json
import math

from dynamo.core.ids import Key
from tests.simulation.support.redis_clients import Error
from tests.simulation.swarm.conditions.consistent_keys import CONSISTENT
from tests.simulation.swarm.conditions.http_ports import Reply, bucket_path_of, path_of
from tests.simulation.swarm.object_transactions.entries import (
    INDEX,
    MISSING,
    Entry,
    Version,
    commands_of,
    replies_to,
)
from tests.simulation.swarm.object_transactions.sightings import Sightings
from tests.simulation.swarm.transactions.groups import KeyGroup
from tests.simulation.swarm.transactions.history import Call

TIMEOUT = "timeout=2500"
"""Shorter than a client's wait, so that the client sees whether a failure is definite."""

_JSON = {"Content-Type": "application/json"}


class ObjectGroup(KeyGroup):
    """The keys of two buckets that no other group uses.

    Args:
        ports: send each request once.
        retrying_ports: send writes with an idempotency key.

    Attributes:
        versions: for each key, the results of its reads so far.
    """

    def __init__(self, world, number, names, ports, retrying_ports):
        super().__init__(world, number, names)
        self.versions = {}
        self.sightings = Sightings(self)
        self._ports = ports
        self._retrying_ports = retrying_ports

    def key(self, name):
        bucket = f"g{self.database}-{ord(name[-1]) % 2}"
        return Key(CONSISTENT.encode(), bucket.encode(), name.encode())

    def bucket_path(self, name):
        return bucket_path_of(self.key(name))

    @property
    def bucket_paths(self):
        return [self.bucket_path("0"), self.bucket_path("1")]

    def names_in(self, bucket_path):
        return [name for name in self.names if self.bucket_path(name) == bucket_path]

    def deletions(self):
        return [("DEL", name) for name in self.names]

    async def command(self, node, verb, *words):
        """Send the equivalent of a Redis command of `TransactionEvents`. MSET only creates keys."""
        if verb == "GET":
            return (await self.get(node, *words))[0]
        if verb == "MSET":
            pairs = zip(words[::2], words[1::2], strict=True)
            entries = [Entry("put", name, value=value) for name, value in pairs]
        else:
            entries = [Entry("delete", name, None) for name in words]
        if len(entries) == 1:
            return await self.write(node, entries[0])
        return await self.transact(node, entries)

    async def read_all(self, node):
        """Read all keys, and confirm that the results are one state. Return the last call."""
        while True:
            reads = await asyncio.gather(*(self.get(node, name) for name in self.names))
            if failed := [call for call, version in reads if version is None]:
                return failed[0]
            checks = [Entry("check", call.commands[0][1], version) for call, version in reads]
            call = await self.transact(node, checks)
            if not call.is_acknowledged or call.replies == [one.expects.value for one in checks]:
                return call

    # -- requests ----------------------------------------------------------------------------------

    async def transact(self, node, entries, *, retries=False):
        """Send a transaction, and return its call."""
        call = self._begin_call(node, commands_of(entries))
        items = []
        for entry in entries:
            bucket = self.key(entry.name).bucket.decode()
            items.append(
                {"type": CONSISTENT, "bucket": bucket, "action": entry.action, **entry.as_json()}
            )
        ports = self._retrying_ports if retries and call.is_write else self._ports
        reply = await _post(ports, node, "/transactions", items)
        self._end_call(call, "transaction", reply, lambda: replies_to(entries, _statuses_in(reply)))
        return call

    async def get(self, node, name):
        """Return the call, and the version that it has read; None if it has failed."""
        call = self._begin_call(node, [("GET", name)])
        reply = await self._ports.ask(node, "GET", f"{path_of(self.key(name))}?{TIMEOUT}")
        value = reply.body.decode() if reply.status == 200 else None
        return call, self._end_read(call, "get", reply, value, reply.headers.get("x-riak-vclock"))

    async def write(self, node, entry, *, retries=False):
        """Send a single put or delete."""
        call = self._begin_call(node, commands_of([entry]))
        path = f"{path_of(self.key(entry.name))}?{TIMEOUT}"
        headers = {}
        if entry.expects and entry.expects.context:
            headers["X-Riak-Vclock"] = entry.expects.context
        if entry.action == "put":
            headers |= {"Content-Type": "text/plain", f"X-Riak-Index-{INDEX}": entry.value}
            path += "&keep=ttl" if entry.keeps_ttl else f"&ttl_s={entry.ttl_ms / 1000}"
        ports = self._retrying_ports if retries else self._ports
        body = (entry.value or "").encode()
        reply = await ports.ask(node, entry.action.upper(), path, headers, body)
        self._end_write(call, entry.action, entry, reply)
        return call

    async def touch(self, node, name, ttl_ms, *, retries):
        call = self._begin_call(node, [("TOUCH", name, str(ttl_ms))])
        ports = self._retrying_ports if retries else self._ports
        path = f"{path_of(self.key(name))}/touch?{TIMEOUT}&ttl_s={ttl_ms / 1000}"
        reply = await ports.ask(node, "POST", path)
        self._end_call(call, "touch", reply, lambda: [int(reply.status == 204)])

    async def bulk_get(self, node, names):
        """Read keys of one bucket. Each is a call of its own."""
        calls = [self._begin_call(node, [("GET", name)]) for name in names]
        results = await self._send_in_bulk(node, "get", [{"key": name} for name in names])
        for call, (reply, result) in zip(calls, results, strict=True):
            self._end_read(call, "bulk get", reply, value_in(result), result.get("context"))

    async def bulk_write(self, node, entries):
        """Put, or else delete, keys of one bucket. Each is a call of its own."""
        calls = [self._begin_call(node, commands_of([entry])) for entry in entries]
        action = entries[0].action
        results = await self._send_in_bulk(node, action, [entry.as_json() for entry in entries])
        for call, entry, (reply, _) in zip(calls, entries, results, strict=True):
            self._end_write(call, f"bulk {action}", entry, reply)

    async def flush(self, node, bucket_path):
        call = self._begin_call(node, [("DISCARD", name) for name in self.names_in(bucket_path)])
        reply = await self._ports.ask(node, "POST", f"{bucket_path}/flush")
        self._end_call(call, "flush", reply, lambda: [None] * len(call.commands))

    async def _send_in_bulk(self, node, verb, items):
        """For each key, the response that its single request would have got, and its result."""
        path = f"{self.bucket_path(items[0]['key'])}/bulk/{verb}"
        reply = await _post(self._ports, node, path, items)
        if reply.status != 200:
            return [(reply, {})] * len(items)
        results = []
        for result in json.loads(reply.body)["results"]:
            headers = {"x-dynamo-definite": str(result.get("definite")).lower()}
            text = "not found\n" if result["status"] == 404 else result.get("error", "")
            results.append((Reply(result["status"], headers, text.encode()), result))
        return results

    # -- the history -------------------------------------------------------------------------------

    def _begin_call(self, node, commands):
        self.history.append(call := Call(commands, node, self.world.true_time_s()))
        return call

    def _end_read(self, call, kind, reply, value, context):
        self._end_call(call, kind, reply, lambda: [value])
        if not call.is_acknowledged:
            return None
        version = Version(value, context)
        self.versions.setdefault(call.commands[0][1], [MISSING]).append(version)
        return version

    def _end_write(self, call, kind, entry, reply):
        if reply.status == 404 and entry.action == "delete":
            # Whatever its condition, a single delete may report that the key is missing.
            entry = entry._replace(expects=None)
            call.commands = commands_of([entry])
        self._end_call(call, kind, reply, lambda: replies_to([entry], {entry.name: reply.status}))

    def _end_call(self, call, kind, reply, replies):
        call.outcome = reply.outcome
        if call.is_acknowledged:
            # What begins in the same instant of the virtual clock comes after this call.
            call.ended_s = math.nextafter(self.world.true_time_s(), call.began_s)
            call.replies = replies()
        else:
            call.error = Error(reply.failure)
            call.failed_s = self.world.true_time_s()
        if reply.status in (400, 422, 500):
            self.report("valid", f"{kind} {call}")
        self.counts[f"objects: {kind} {reply.status if call.replies else call.outcome.value}"] += 1
        self.world.trace.note_readable_event(f"group {self.database}: {kind} {call}")

    def judge(self, error_s, evicts_from_s):
        self.sightings.judge()
        super().judge(error_s, evicts_from_s)

    def _calls_to_order(self):
        calls = self.history + self.sightings.implied_reads()
        return sorted(calls, key=lambda call: call.began_s)


def value_in(result):
    """The value in a result of a bulk get, or in an event of a watch; None if it has none."""
    values = [one["value"] for one in result.get("values", ()) if not one.get("deleted")]
    return "|".join(values) or None


async def _post(ports, node, path, items):
    body = json.dumps({"keys": items}).encode()
    return await ports.ask(node, "POST", f"{path}?{TIMEOUT}", _JSON, body)


def _statuses_in(reply):
    return {result["key"]: result["status"] for result in json.loads(reply.body)["results"]}
