"""An HTTP client that sends the steps of a mix to random nodes, and records them."""

import asyncio
import json
import re
from uuid import UUID

from chaos.simulation.world import EPOCH_MS
from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.causal.history import Read, Write
from tests.simulation.swarm.conditions.http_ports import Reply

BUCKET = "causal"
BUCKET_PATH = f"/buckets/{BUCKET}"

OVERWRITING_MIXES = (
    "overwrite",
    "overwrite read",
    "overwrite overwrite delete read",
    "overwrite expiring_overwrite read",
    "delete",
)
MIXES = (
    *OVERWRITING_MIXES,
    "update",
    "update stale_update",
    "update update remove stale_remove",
    "update update overwrite",
    "update update delete",
    "overwrite overwrite remove",
    "overwrite update expiring_update",
    "update update expiring_overwrite touch",
    "create",
    "swap swap create delete_if_match",
    "swap overwrite update",
    "update replace_any update_any",
)
"""The steps that the clients of one key draw from. They are methods of `Client`."""

TTL_S = 1
LONG_TTL_S = 3600
LONG_TYPE = "text/plain; padding=" + "x" * 300
ATTEMPTS_MAX = 3
LOST_RESPONSE_SHARE = 0.4
JSON = {"Content-Type": "application/json"}
ANY_FORM = {"Accept": "multipart/mixed, */*;q=0.5"}
NOTHING = frozenset()


class Client:
    """One sequential client of one key. Each step of a mix is a public method.

    Args:
        workload: the `DefaultPolicy` that it belongs to.
        regions: the clusters that it sends requests to.
    """

    def __init__(self, workload, key, rng, regions):
        self._workload = workload
        self._site = workload.site
        self._key = key
        self._rng = rng
        self._regions = regions
        self._query = rng.choice(workload.quorums)
        self._session = "new" if rng.random() < workload.session_share else None
        self._retries = rng.random() < workload.retry_share

    async def overwrite(self):
        await self._put("overwrite", ttl_s=self._rng.choice((None, None, LONG_TTL_S)))

    async def expiring_overwrite(self):
        await self._put("overwrite", ttl_s=TTL_S)

    async def delete(self):
        await self._delete("delete")

    async def update(self, ttl_s=None):
        if read := await self.read():
            await self._put("update", read.values, read.context, ttl_s=ttl_s)

    async def expiring_update(self):
        await self.update(TTL_S)

    async def stale_update(self):
        if read := await self._earlier_read():
            await self._put("update", read.values, read.context)

    async def remove(self):
        if read := await self.read():
            await self._delete("remove", read.values, read.context)

    async def stale_remove(self):
        if read := await self._earlier_read():
            await self._delete("remove", read.values, read.context)

    async def create(self):
        await self._put("create", NOTHING, condition={"If-None-Match": "*"})

    async def swap(self):
        read = await self.read("plain")
        if read and read.etag:
            await self._put("swap", read.values, condition={"If-Match": read.etag})

    async def delete_if_match(self):
        read = await self.read("plain")
        if read and read.etag:
            await self._delete("delete_if_match", read.values, condition={"If-Match": read.etag})

    async def replace_any(self):
        await self._put("replace_any", condition={"If-Match": "*"})

    async def update_any(self):
        if read := await self.read():
            await self._put("update_any", read.values, read.context, condition={"If-Match": "*"})

    async def touch(self):
        self._key.is_touched = True
        path = f"{self._path}/touch?ttl_s={LONG_TTL_S}"
        await self._workload.ask(self._workload.choose_node(self._rng, self._regions), "POST", path)

    async def read(self, route=None):
        """Returns None if the read has failed."""
        route = route or self._rng.choice(self._workload.routes)
        query = "r=1" if "r=1" in self._query else ""
        read = Read(step="read", how=f"{route} {query}", began_s=self._site.now_s())
        if route == "bulk":
            reply = await self._send_in_bulk(read, "get", query, {})
        else:
            suffix = "/versions" if route == "versions" else ""
            reply = await self._send(read, "GET", f"{self._path}{suffix}?{query}", ANY_FORM)
        if not record_reply(read, reply, is_json=route != "plain"):
            return None
        read.ended_s = self._site.now_s()
        self._key.reads.append(read)
        return read

    async def _earlier_read(self):
        usable = [read for read in self._key.reads if read.context]
        return self._rng.choice(usable) if usable else await self.read()

    # -- requests ----------------------------------------------------------------------------------

    @property
    def _path(self):
        return f"{BUCKET_PATH}/keys/{self._key.name}"

    async def _put(self, step, seen=None, context=None, *, ttl_s=None, condition=None):
        write, route = self._begin(step, self._workload.new_number(), seen, condition)
        write.expires = ttl_s == TTL_S
        is_long = self._rng.random() < self._workload.long_type_share
        write.how += f"{' long type' * is_long}{f' ttl_s={ttl_s}' * bool(ttl_s)}"
        text = f"<{write.value}>"
        content_type = LONG_TYPE if is_long else "text/plain"
        entry = {"value": text, "content_type": content_type}
        entry |= {"context": context} if context else {}
        query = self._query_with(condition) + (f"&ttl_s={ttl_s}" if ttl_s else "")
        headers = dict(condition or {})
        if route == "bulk":
            reply = await self._send_in_bulk(write, "put", query, entry)
        elif route == "versions":
            path = f"{self._path}/versions?{query}"
            reply = await self._send(write, "PUT", path, JSON | headers, json.dumps(entry))
        else:
            headers["Content-Type"] = content_type
            headers |= {"X-Riak-Vclock": context} if context else {}
            reply = await self._send(write, "PUT", f"{self._path}?{query}", headers, text)
        self._end(write, reply)

    async def _delete(self, step, seen=None, context=None, *, condition=None):
        write, route = self._begin(step, None, seen, condition)
        entry = {"context": context} if context else {}
        if route == "bulk":
            reply = await self._send_in_bulk(write, "delete", self._query, entry)
        elif route == "versions" and context:
            path = f"{self._path}/versions?{self._query}"
            reply = await self._send(write, "DELETE", path, JSON, json.dumps(entry))
        else:
            headers = dict(condition or {}) | ({"X-Riak-Vclock": context} if context else {})
            path = f"{self._path}?{self._query_with(condition)}"
            reply = await self._send(write, "DELETE", path, headers)
        self._end(write, reply)

    def _query_with(self, condition):
        """Most conditions are sloppy, because only those can have a winner on each side."""
        is_sloppy = condition and (self._site.regions or self._rng.random() < 0.7)
        return f"{self._query}&sloppy_condition=true" if is_sloppy else self._query

    def _begin(self, step, value, seen, condition):
        route = "plain" if condition else self._rng.choice(self._workload.routes)
        write = Write(
            step=step,
            how=f"{route} {self._query}{' session' * bool(self._session)}",
            began_s=self._site.now_s(),
            value=value,
            seen=seen,
            is_conditional=bool(condition),
            has_session=bool(self._session),
        )
        self._key.writes.append(write)
        return write, route

    def _end(self, write, reply):
        write.ended_s = self._site.now_s()
        write.how += f" status {reply.status}"
        if reply.status in (200, 204, 404):
            write.outcome = Outcome.ACKNOWLEDGED
        elif len(write.nodes) == 1 and (reply.status == 412 or reply.outcome is Outcome.FAILED):
            write.outcome = Outcome.FAILED

    async def _send_in_bulk(self, request, verb, query, entry):
        """Returns the key's result as if it were the reply to a request for that key alone."""
        body = json.dumps({"keys": [{"key": self._key.name, **entry}]})
        path = f"{BUCKET_PATH}/bulk/{verb}?{query}"
        reply = await self._attempt(request, "POST", path, JSON, body)
        if reply.status != 200:
            return reply
        [result] = json.loads(reply.body)["results"]
        headers = {"x-dynamo-definite": str(result.get("definite")).lower()}
        return Reply(result["status"], headers, json.dumps(result).encode())

    async def _send(self, request, method, path, headers, body=""):
        """Send a request with the client's session. Retry a write if the client does that."""
        if self._session:
            headers = headers | {"X-Dynamo-Session": self._session}
        if method == "GET" or not self._retries:
            reply = await self._attempt(request, method, path, headers, body)
        else:
            reply = await self._retry(request, method, path, headers, body)
        if self._session:
            self._session = reply.headers.get("x-dynamo-session", self._session)
        return reply

    async def _retry(self, write, method, path, headers, body):
        now_ms = EPOCH_MS + int(self._site.now_s() * 1000)
        key = UUID(int=now_ms << 80 | 0x7000 << 64 | 1 << 63 | self._rng.getrandbits(62))
        for attempt in range(1, ATTEMPTS_MAX + 1):
            sent = headers | {"Idempotency-Key": key, "X-Dynamo-Attempt": attempt}
            reply = await self._attempt(write, method, path, sent, body)
            is_lost = self._rng.random() < LOST_RESPONSE_SHARE
            if 0 < reply.status < 500 and not is_lost:
                break
            await asyncio.sleep(self._rng.choice((0.001, 0.03)))
        return reply

    async def _attempt(self, request, method, path, headers, body):
        node = self._workload.choose_node(self._rng, self._regions)
        request.nodes.append(node)
        return await self._workload.ask(node, method, path, headers, body.encode())


def record_reply(read, reply, *, is_json):
    """Enter the reply to a read. Returns whether the read has succeeded."""
    if reply.status not in (200, 300, 404):
        return False
    read.outcome = Outcome.ACKNOWLEDGED
    read.values = frozenset(map(int, re.findall(rb"<(\d+)>", reply.body)))
    if is_json:
        document = json.loads(reply.body)
        read.context = document.get("context")
        read.has_conflict = len(document.get("values", ())) > 1
    else:
        read.context = reply.headers.get("x-riak-vclock") or reply.headers.get("x-dynamo-context")
        read.has_conflict = reply.status == 300
        read.etag = reply.headers.get("etag") if reply.status == 200 else None
    return True
