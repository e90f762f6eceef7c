"""Retried writes in ordinary buckets, where only the last attempt may survive.

Each key gets only a few writes, so that a later write cannot hide a mistake. The scenarios stay
within the documented limits: no client replaces a value between its attempts, and writes to a
bucket without siblings have a context.
"""

import asyncio
import re

from tests.simulation.support.checks import Violation

SIBLINGS = ("siblings", "strict")
WITH_CONTEXT = ("replace", "delete", "recreate", "expire", "outlive")
WITH_READ = ("replace_if_match", "delete_if_match", "delete_without_context")
"""These need strict quorums, because the node must find the key's first value."""

SCENARIOS = (
    *(("strict", name) for name in WITH_READ),
    *(("default", name) for name in WITH_CONTEXT),
    *((kind, name) for kind in SIBLINGS for name in (*WITH_CONTEXT, "compete", "create", "purge")),
)
TTL_S = 1.0
HEADERS = {"Content-Type": "text/plain", "Accept": "multipart/mixed, */*;q=0.5"}


class OrdinaryKey:
    """One key. Each scenario is a method that returns the values that must remain."""

    def __init__(self, world, ports, bucket_type, scenario, number):
        self._world, self._ports, self._scenario = world, ports, scenario
        self._path = f"/types/{bucket_type}/buckets/b/keys/{scenario}{number}_"
        self._rng = world.rng(self._path)
        self._context = self._etag = self._expected = None
        self.violations = []

    async def prepare(self, reliable_ports):
        """Store the first value before the fault begins, if the scenario needs one."""
        if self._scenario in WITH_CONTEXT + WITH_READ:
            path = f"{self._path}?returnbody=true&w=all"
            reply = await reliable_ports.ask("n1", "PUT", path, HEADERS, b"<0>")
            assert reply.status == 200, reply
            self._context, self._etag = reply.headers["x-riak-vclock"], reply.headers["etag"]

    async def run(self):
        self._expected = await getattr(self, self._scenario)()

    async def check(self):
        """Read all replicas, once every attempt has arrived and every TTL has passed."""
        reply = await self._send("GET", "r=all&pr=all", {})
        values = sorted(map(int, re.findall(rb"<(\d+)>", reply.body)))
        if values != self._expected:
            rule = "last attempt" if {*values} >= {*self._expected} else "lost write"
            self._report(rule, f"expected {self._expected}, found {values}")

    async def replace(self):
        await self._put(2, await self._put(1, self._context))
        return [2]

    async def delete(self):
        await self._delete(await self._put(1, self._context))
        return []

    async def recreate(self):
        await self._delete(self._context)
        await asyncio.sleep(0.002)  # gives the put a later timestamp than the tombstone
        await self._put(1, self._context)
        return [1]

    async def expire(self):
        await self._put(2, await self._put(1, self._context), ttl_s=TTL_S)
        return []

    async def outlive(self):
        await self._put(2, await self._put(1, self._context, ttl_s=TTL_S) or self._context)
        return [2]

    async def compete(self):
        await asyncio.gather(*map(self._put, (1, 2, 3)))
        return [1, 2, 3]

    async def create(self):
        await self._send("PUT", "", {"If-None-Match": "*"}, b"<1>")
        return [1]

    async def purge(self):
        await self._delete(await self._put(1))
        return []

    async def replace_if_match(self):
        await self._send("PUT", "", {"If-Match": self._etag}, b"<1>")
        return [1]

    async def delete_if_match(self):
        await self._send("DELETE", "", {"If-Match": self._etag})
        return []

    async def delete_without_context(self):
        await self._delete(None)
        return []

    async def _put(self, value, context=None, ttl_s=0):
        headers = {"X-Riak-Vclock": context} if context else {}
        reply = await self._send("PUT", f"returnbody=true&ttl_s={ttl_s}", headers, b"<%d>" % value)
        return reply.headers.get("x-riak-vclock")

    async def _delete(self, context):
        await self._send("DELETE", "", {"X-Riak-Vclock": context} if context else {})

    async def _send(self, method, query, headers, body=b""):
        node, path = self._rng.choice(self._world.names), f"{self._path}?{query}"
        reply = await self._ports.ask(node, method, path, HEADERS | headers, body)
        if reply.status == 412:
            self._report("own attempt", "the condition of the key's only write failed")
        elif method == "GET" and reply.failure:
            self._report("final read", reply.failure)
        return reply

    def _report(self, rule, text):
        self.violations.append(Violation(rule=rule, key=self._path, text=text))
