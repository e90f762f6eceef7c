"""One key of a consistent bucket: sends requests, keeps their history, and has it judged.

Beside the rules of `register.py`:

intact    an answer has one value, with the body and the index entry that it was written with;
          a missing key has no ETag, has a context that names no version, and is not dumped
indexed   in the calm, a query finds the key under the term of its value, and under no other
"""

import asyncio
import json
import math
from collections import Counter
from contextlib import suppress

from chaos.checkers.linearizability.compare_and_set import ANY_VALUE, Version
from chaos.simulation.process import ProcessDied
from dynamo.client.values import Context, covers_no_write
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.quorums.quorum import Conflicts
from dynamo.errors import DynamoError
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.rules.contents import KeySelection, RestorePageRequest
from tests.simulation.support.checks import Outcome, Violation
from tests.simulation.support.redis_clients import Error, answer_of
from tests.simulation.support.restoring import take_dump
from tests.simulation.swarm.conditions.http_ports import Reply, bucket_path_of, path_of
from tests.simulation.swarm.conditions.register import Call, broken_rules
from tests.simulation.swarm.ordering.rules import SearchTooLong

CONSISTENT = "consistent"
"""The name of the bucket type."""

MIXES = (
    "create get",
    "create create delete",
    "swap",
    "swap swap get",
    "swap stale get",
    "swap stale stale remove create",
    "swap overwrite delete get",
    "create swap swap bulk_get bulk_put bulk_delete",
    "lease lease touch get remove",
    "swap lease touch stale get bulk_put",
    "create swap swap stale stale get flush",
    "create swap dump restore delete stale get",
    "swap swap dump restore restore stale get flush",
)
"""The steps that are drawn for one key. They are methods of `ConsistentKey`."""

OPEN_MAX = 8
"""Of the writes of one key whose outcome is not known."""

PADDING = " " * 1500
"""Makes every third value worth compressing."""

LAST_READS_MAX = 20


class ConsistentKey:
    """A key in a consistent bucket. It has the same interface for `OrderingTrial` as `JudgedKey`.

    Attributes:
        kinds: the mix of operations for this key.
        flushes: the flushes of its bucket, which are also part of its history.
        on_reply: called with each call, its start time on the loop's clock, and its failure if any.
    """

    def __init__(self, world, ports, key, mix, ttls_s, flushes, on_reply):
        self.key, self.name, self.kinds = key, key.key.decode(), mix.split()
        self.history, self.violations, self.counts = [], [], Counter()
        self.flushes, self.on_reply = flushes, on_reply
        self._world, self._ports, self._ttls_s = world, ports, ttls_s
        self._rng, self._values = world.rng(f"consistent {self.name}"), 0
        self._seen, self._dumps = [Version()], []

    @property
    def is_used_up(self):
        writes = (one for one in self.history if one.verb != "get")
        return sum(one.outcome is Outcome.UNKNOWN for one in writes) >= OPEN_MAX

    async def ask(self, node):
        """Take any step of its mix."""
        await getattr(self, self._rng.choice(self.kinds))(node)

    # -- steps -------------------------------------------------------------------------------------

    async def get(self, node):
        return await self._send(self._begin("get", "get", node), "GET")

    async def create(self, node, ttl_s=0.0):
        headers = self._rng.choice([{}, {"If-None-Match": "*"}])
        await self._put(self._begin("put", "create", node, ttl_s=ttl_s), headers)

    async def lease(self, node):
        await self.create(node, self._rng.choice(self._ttls_s))

    async def overwrite(self, node):
        await self._put(self._begin("put", "overwrite", node, expects=ANY_VALUE), {"If-Match": "*"})

    async def swap(self, node):
        """Read, and write if the key is still the same; at times through another node."""
        if (read := await self.get(node)).is_acknowledged:
            node = self._rng.choice([node, self._rng.choice(self._world.names)])
            await self._put_if(node, "swap", read.shown)

    async def stale(self, node):
        """Write if the key is as any earlier answer has shown it."""
        await self._put_if(node, "stale", self._rng.choice(self._seen))

    async def delete(self, node):
        await self._send(self._begin("delete", "delete", node), "DELETE")

    async def remove(self, node):
        expects, headers = self._condition_on(self._rng.choice(self._seen[-2:]))
        await self._send(self._begin("delete", "remove", node, expects=expects), "DELETE", headers)

    async def touch(self, node):
        one = self._begin("touch", "touch", node, ttl_s=self._rng.choice([0, *self._ttls_s]))
        await self._send(one, "POST", suffix=f"/touch?ttl_s={one.ttl_s}")

    async def bulk_get(self, node):
        await self._send_in_bulk(self._begin("get", "bulk_get", node))

    async def bulk_put(self, node):
        seen = self._rng.choice(self._seen[-2:])
        one = self._begin("put", "bulk_put", node, expects=seen.context)
        indexes = [["v_bin", self._term(one.value)]]
        await self._send_in_bulk(one, value=_body(one.value), indexes=indexes, context=seen.context)

    async def bulk_delete(self, node):
        seen = self._rng.choice([Version(), *self._seen[-2:]])
        one = self._begin("delete", "bulk_delete", node, expects=seen.context)
        await self._send_in_bulk(one, context=seen.context)

    async def flush(self, node):
        one, began_s = self._begin("flush", "flush", node), self._world.loop.time()
        self.flushes.append(self.history.pop())
        reply = await self._ports.ask(node, "POST", f"{bucket_path_of(self.key)}/flush")
        self._end(one, began_s, reply)

    async def dump(self, node):
        with suppress(DynamoError, ProcessDied):
            if self._world.machines[node].is_serving:
                header, pages = await take_dump(self._world, node, KeySelection(*self.key))
                self._dumps += [(header.origin, page) for page in pages if page.keys]

    async def restore(self, node):
        """Only a restore that says "restored" may have an effect."""
        if not self._dumps:
            await self.dump(node)
            return
        (origin, page), began_s = self._rng.choice(self._dumps), self._world.loop.time()
        [(_, value)] = visible_values(decode_siblings(page.states[0]), Conflicts.LATEST)
        if value.deleted:
            self._report("intact", "the newest value in a dump is a tombstone")
            return
        replaces = self._rng.random() < 0.4
        one = self._begin("restore", "restore", node, value=int(value.body), replaces=replaces)
        given = RestorePageRequest(origin, page.keys, page.states, True, page.pieces, replaces)
        answer = await answer_of(
            self._world, node, lambda api: api.installed[DumpService].restore_page(given)
        )
        if isinstance(answer, Error):
            definite = str(answer.outcome is Outcome.FAILED).lower()
            self._end(one, began_s, Reply(503, {"x-dynamo-definite": definite}, answer.encode()))
        elif [*answer] == ["restored"]:
            self._end(one, began_s, Reply(204, {}))
        else:
            self.history.remove(one)

    # -- requests ----------------------------------------------------------------------------------

    def _condition_on(self, seen):
        """What a write expects, and its headers: an ETag, a context or both."""
        named = {"If-Match": seen.etag, "X-Riak-Vclock": seen.context}
        forms = [{name: token} for name, token in named.items() if token]
        headers = self._rng.choice([*forms, *[named] * (len(forms) > 1)] or [{}])
        return next(iter(headers.values()), None), headers

    async def _put_if(self, node, how, seen):
        expects, headers = self._condition_on(seen)
        await self._put(self._begin("put", how, node, expects=expects), headers)

    async def _put(self, one, headers):
        headers = {
            "Content-Type": "text/plain",
            "X-Riak-Index-v_bin": self._term(one.value),
            **headers,
        }
        query = f"?ttl_s={one.ttl_s}&returnbody={self._rng.choice(['true', 'false'])}"
        await self._send(one, "PUT", headers, _body(one.value).encode(), query)

    def _begin(self, verb, how, node, **given):
        if verb == "put":
            given["value"] = self._values = self._values + 1
        self.history.append(one := Call(verb, how, node, self._world.true_time_s(), **given))
        return one

    async def _send(self, one, method, headers=None, body=b"", suffix=""):
        began_s = self._world.loop.time()
        reply = await self._ports.ask(one.node, method, path_of(self.key) + suffix, headers, body)
        self._end(one, began_s, reply)
        return one

    async def _send_in_bulk(self, one, **fields):
        """Enter the key's result as the answer to a single request."""
        began_s, path = self._world.loop.time(), f"{bucket_path_of(self.key)}/bulk/{one.verb}"
        page = json.dumps({"keys": [{"key": self.name, **fields}]}).encode()
        reply = await self._ports.ask(
            one.node, "POST", path, {"Content-Type": "application/json"}, page
        )
        if reply.status == 200:
            [result] = json.loads(reply.body)["results"]
            headers = {"x-dynamo-definite": str(result.get("definite")).lower()}
            headers["x-riak-vclock"] = result.get("context")
            body = "not found\n" if result["status"] == 404 else result.get("error", "")
            for value in result.get("values", ()) if result["status"] == 200 else ():
                body, headers["x-riak-index-v_bin"] = value["value"], value["indexes"][0][1]
            reply = Reply(result["status"], headers, body.encode())
        self._end(one, began_s, reply)

    def _end(self, one, began_s, reply):
        one.outcome, one.status = reply.outcome, reply.status
        if one.verb == "get" and not one.is_acknowledged:
            one.outcome = Outcome.FAILED
        if one.is_acknowledged:
            # What begins in the same instant of the virtual clock comes after it.
            one.ended_s = math.nextafter(self._world.true_time_s(), one.began_s)
            if reply.status in (200, 300) or one.verb == "get":
                one.shown = self._version_in(reply)
                self._seen.append(one.shown)
            if one.verb == "put" and reply.status == 200:
                one.status = 204
            self.counts[f"consistent {one.how} {one.status}"] += 1
        self.counts[f"consistent {one.outcome.value}"] += 1
        self._world.trace.note_readable_event(f"{self.name} {one} {reply.failure}")
        if reply.status == 500:
            self._report("intact", f"{one}: {reply.failure}")
        self.on_reply(one, began_s, reply.failure)

    def _version_in(self, reply):
        headers = reply.headers
        value = int(reply.body) if reply.status == 200 and reply.body.strip().isdigit() else None
        found = reply.body.decode(), headers.get("x-riak-index-v_bin")
        if reply.status != 404 and (not value or found != (_body(value), self._term(value))):
            self._report("intact", f"{reply!s:.600}")
        context = headers.get("x-riak-vclock")
        if not value and context and covers_no_write(Context.parse(context)):
            context = None  # it is the same for every miss, so it identifies no version
        version = Version(value, headers.get("etag"), context)
        if version.tokens and not value:
            self._report("intact", f"a missing key is {version}")
        return version

    def _term(self, value):
        return f"{self.name}{value}"

    # -- the judgement -----------------------------------------------------------------------------

    async def read_at_last(self):
        """Now that all is well, a read must be answered, and a query must agree with it."""
        path = f"{bucket_path_of(self.key)}/index/v_bin/{self.name}/{self.name}~?return_terms=true"
        for _ in range(LAST_READS_MAX):
            node = self._rng.choice(self._world.names)
            before = await self.get(node)
            query = await self._ports.ask(node, "GET", path)
            after = await self.get(node)
            is_answered = before.is_acknowledged and after.is_acknowledged and query.status == 200
            if is_answered and (value := before.shown.value) == after.shown.value:
                rows = json.loads(query.body).get("results", [])
                if rows != [{self._term(value): self.name}] * bool(value):
                    self._report("indexed", f"{rows} beside {after}")
                return
            await asyncio.sleep(0.5)
        self._report("answers", f"in the calm, {before}; {query.failure}; {after}")

    def judge(self, error_s):
        first_s = min((one.began_s for one in self.history), default=0)
        flushes = [one for one in self.flushes if one.ended_s >= first_s]
        history = sorted([*self.history, *flushes], key=lambda one: one.began_s)
        try:
            for rule, text in broken_rules(history, error_s):
                self._report(rule, text)
            self.counts["consistent histories judged"] += 1
        except SearchTooLong:
            self.counts["consistent histories without a verdict"] += 1

    def _report(self, rule, text):
        self.violations.append(Violation(rule=rule, key=self.name, text=text))


def _body(value):
    return f"{value}{PADDING * (value % 3 == 0)}"
