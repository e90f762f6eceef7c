"""Writes with an idempotency key that are delivered twice, with another event in between.

definite response  no response says that a write had no effect, if it had one
at most once       in a consistent bucket, the second delivery changes nothing
own sibling        a write never appears twice among a key's values
discarded record   the second delivery changes nothing after a flush or tombstone collection
lost write         the second delivery does not remove the value of the first
new write          a write with a new key succeeds, even immediately after a flush
"""

import asyncio
import json
from uuid import UUID

from chaos.simulation.world import until
from dynamo.core.ids import Key
from tests.simulation.support.copies import holders
from tests.simulation.swarm.late.keys import CONSISTENT, CheckedKey, is_definite, send

OPERATIONS = ("put", "create", "put with context", "put if match", "delete")
ATTEMPTS = ((1, 1), (1, 1), (2, 1), (1, 2), (2, 2))
"""The attempt numbers in order of arrival. Equal numbers mean an unchanged copy."""

EVENTS = ("race", "nothing", "overwrite", "delete", "flush", "expiry", "collection")
DELAYS_S = (0.0, 0.0, 0.1, 2.0, 8.0, 10.0)
TTL_S = 1.0


class ResentWrite(CheckedKey):
    """One write, whose deliveries each go to any node."""

    def __init__(self, world, bucket, *, sends_keys):
        super().__init__(world, bucket)
        self.event = self.rng.choice(EVENTS)
        self._operation, self._attempts = self.rng.choice(OPERATIONS), self.rng.choice(ATTEMPTS)
        self._delay_s, self._sends_keys = self.rng.choice(DELAYS_S), sends_keys
        self._written = [] if self._operation == "delete" else ["own"]

    def __str__(self):
        return f"{self._operation}, attempts {self._attempts}, {self.event}, {self._delay_s} s"

    async def run(self):
        await asyncio.sleep(self.rng.uniform(0, 2))
        self._headers = await self._prepare()
        self._key = await self._new_key()
        if self.event == "race":
            responses = await asyncio.gather(*map(self._deliver, self._attempts))
            await self._check_responses(responses)
            return
        first = await self._deliver(self._attempts[0])
        if first.status >= 400:
            self.report("new write", str(first))
            return
        await self._cause_event()
        await asyncio.sleep(self._delay_s)
        before = await self._read_version()
        second = await self._deliver(self._attempts[1])
        await self._check_responses([first, second])
        if (after := await self._read_version()) != before:
            if self.kind == CONSISTENT:
                self.report("at most once", f"{before} became {after}")
            elif self.event in ("flush", "collection"):
                self.report("discarded record", f"{before} became {after}")

    async def _prepare(self):
        """Store the value that the write replaces, if any, and return the write's headers."""
        if self._operation == "put":
            return {}
        if self._operation == "create":
            return {"If-None-Match": "*"}
        await self.ask("PUT", f"{self.path}?w=all", body=b"<first>")
        if self._operation == "put if match":
            return {"If-Match": (await self.read())[1]["etag"]}
        return {} if self._operation == "delete" else await self.read_context()

    async def _new_key(self):
        time_ms = json.loads((await self.ask("GET", f"{self.bucket_path}/retries")).body)["time_ms"]
        return UUID(int=time_ms << 80 | 7 << 76 | 2 << 62 | self.rng.getrandbits(62))

    async def _deliver(self, attempt):
        node, headers = self.rng.choice(self.world.names), self._headers
        if self._sends_keys:
            headers = headers | {"Idempotency-Key": self._key, "X-Dynamo-Attempt": attempt}
        if self._operation == "delete":
            response = await send(node, "DELETE", self.path, headers)
        else:
            query = f"?ttl_s={TTL_S}" if self.event == "expiry" else ""
            response = await send(node, "PUT", self.path + query, headers, b"<own>")
        self.world.trace.note_readable_event(
            f"{self.path} attempt {attempt} at {node}: {response.status}"
        )
        return response

    async def _cause_event(self):
        if self.event == "overwrite":
            await self.ask("PUT", self.path, await self.read_context(), b"<newer>")
        elif self.event == "expiry":
            await asyncio.sleep(1.5 * TTL_S)
        elif self.event == "flush":
            await self.ask("POST", f"{self.bucket_path}/flush")
        elif self.event in ("delete", "collection"):
            await self.ask("DELETE", self.path, await self.read_context())
        if self.event == "collection":
            key = Key(self.kind.encode(), self.bucket.encode(), b"k")
            await until(lambda: not holders(self.world, key), within_s=200, every_s=1)
        if self.event in ("flush", "collection") and self.rng.random() < 0.5:
            headers = {"Idempotency-Key": await self._new_key(), "X-Dynamo-Attempt": 1}
            node = self.rng.choice(self.world.names)
            if (response := await send(node, "PUT", self.path, headers, b"<newer>")).status != 204:
                self.report("new write", str(response))

    async def _read_version(self):
        values, headers = await self.read()
        return values, headers.get("etag")

    async def _check_responses(self, responses):
        values, _ = await self.read()
        is_undisturbed = self.event in ("race", "nothing")
        if values.count("own") > 1:
            self.report("own sibling", f"found {values}")
        elif is_undisturbed and values != self._written:
            self.report("lost write", f"found {values} after {[r.status for r in responses]}")
        for attempt, response in zip(self._attempts, responses, strict=True):
            # A client takes 412 for proof as well, but reads only its latest attempt's response.
            is_final = attempt == max(self._attempts)
            if is_final if response.status == 412 else is_definite(response):
                self.report("definite response", f"{response.status} {response.text!r}")
