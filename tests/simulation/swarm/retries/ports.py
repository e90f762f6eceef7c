"""An HTTP client that retries puts, deletes and touches over an unreliable network.

It follows `docs/http/retries.md`, and shares no code with the Python client. It checks two rules:

known outcome    every write gets a result within the retry window
original result  in a consistent bucket, all successful attempts report the same version
"""

import asyncio
from collections import Counter
from uuid import UUID

from chaos.simulation.world import EPOCH_MS
from tests.simulation.support.checks import Outcome, Violation
from tests.simulation.swarm.conditions.consistent_keys import CONSISTENT
from tests.simulation.swarm.conditions.http_ports import HttpPorts, Reply

ATTEMPT_S = 3.0
MISHAPS = ("lost response", "abandoned attempt", "late attempt")
MISHAPS_MAX = 3
NO_RESPONSE = Reply(0, {}, b"no response")


class RetryingPorts:
    """Like `HttpPorts`, but returns only the response to the last attempt of a write.

    Args:
        tasks: the task group for attempts, which may outlive their write.
    """

    RETRY_S = 25.0

    def __init__(self, world, plan, tasks):
        self._world, self._plan, self._tasks = world, plan, tasks
        self._ports, self._rng = HttpPorts(world), world.rng("retries")
        self._idle_lanes, self._sequence = [], 0
        self.violations, self.counts = [], Counter()

    async def ask(self, node, method, path, headers=None, body=b""):
        if method == "GET" or "/bulk/" in path:
            return await self._ports.ask(node, method, path, headers, body)
        lane = self._idle_lanes.pop() if self._idle_lanes else self._rng.getrandbits(62)
        key, replies = self._new_key(lane), []

        async def send(node, attempt, delay_s):
            await asyncio.sleep(delay_s)
            sent = dict(headers or {})
            if self._plan.sends_keys:
                sent |= {"Idempotency-Key": key, "X-Dynamo-Attempt": attempt}
            reply = await self._ports.ask(node, method, path, sent, body)
            self._world.trace.note_readable_event(
                f"{method} {path} {body[:8]} {key} attempt {attempt} at {node}:"
                f" {reply.failure or reply.status}"
            )
            replies.append(reply)
            self._compare_results(path, key, replies)
            return reply

        reply = await self._retry(send, node)
        if reply.outcome is not Outcome.ACKNOWLEDGED:
            return self._give_up(path, key, reply)
        if self._plan.reuses_lanes:
            self._idle_lanes.append(lane)
        return reply

    def _compare_results(self, path, key, replies):
        versions = {reply.headers.get("etag") for reply in replies if reply.status < 300} - {None}
        if f"/{CONSISTENT}/" in path and len(versions) > 1:
            self._report("original result", path, f"{key} returned {sorted(versions)}")

    def _give_up(self, path, key, last_reply):
        self._report("known outcome", path, f"{key} ended with {last_reply.failure}")
        return NO_RESPONSE

    def _new_key(self, lane):
        """A version 7 UUID whose first half increases, even within one millisecond."""
        now_ms = EPOCH_MS + int(self._world.true_time_s() * 1000)
        self._sequence = max(self._sequence + 1, now_ms << 16 | 0x7000)
        return UUID(int=self._sequence << 64 | 1 << 63 | lane)

    async def _retry(self, send, node):
        now_s, attempt = self._world.loop.time, 1
        deadline_s = now_s() + self.RETRY_S
        while True:
            reply = await self._attempt(send, node, attempt)
            if 0 < reply.status < 500 or now_s() > deadline_s:
                self.counts[f"retried writes with status {reply.status}"] += attempt > 1
                return reply
            if reply.outcome is Outcome.UNKNOWN:
                attempt += 1
            await asyncio.sleep(self._rng.choice((0.001, 0.03, 0.5)))
            node = self._rng.choice(self._world.names)

    async def _attempt(self, send, node, attempt):
        rng, mishap = self._rng, None
        if attempt <= MISHAPS_MAX and rng.random() < self._plan.mishap_share:
            mishap = rng.choice(MISHAPS)
            self.counts[mishap] += 1
        delay_s = 10 ** rng.uniform(-2.5, 0.8) if mishap == "late attempt" else 0
        wait_s = ATTEMPT_S if mishap in (None, "lost response") else rng.uniform(0, 0.01)
        sending = self._tasks.create_task(send(node, attempt, delay_s))
        await asyncio.wait([sending], timeout=wait_s)
        return sending.result() if sending.done() and not mishap else NO_RESPONSE

    def _report(self, rule, path, text):
        self.violations.append(Violation(rule=rule, key=path, text=text))
