"""An HTTP client that retries transactions and single writes, and whose proxy resends them.

first result   All copies of a write that get a result get the same one.
known outcome  If only the clients' network is unreliable, every write gets a result.
"""

import asyncio
import json
from collections import defaultdict

from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.retries.ports import NO_RESPONSE, RetryingPorts


class ResendingPorts(RetryingPorts):
    """Gives up early, so that some outcomes stay unknown, and others are definite failures."""

    RETRY_S = 3.0

    def __init__(self, world, plan, tasks):
        super().__init__(world, plan, tasks)
        self._copies = defaultdict(list)

    async def wait_for_copies(self):
        """Wait until no copy of any request is on its way."""
        for copies in self._copies.values():
            await asyncio.wait(copies)

    async def _attempt(self, send, node, attempt):
        rng = self._rng

        async def send_copy(*arguments):
            self._copies[send].append(asyncio.current_task())
            return await send(*arguments)

        if rng.random() < self._plan.mishap_share / 2:
            self.counts["resent copy"] += 1
            delay_s = 10 ** rng.uniform(-3.5, 0.3)
            self._tasks.create_task(send_copy(rng.choice(self._world.names), attempt, delay_s))
        return await super()._attempt(send_copy, node, attempt)

    async def _retry(self, send, node):
        """The last reply. A failure is definite only if that of every copy is."""
        reply = await super()._retry(send, node)
        copies = self._copies[send]
        if reply.outcome is Outcome.ACKNOWLEDGED:
            return reply
        is_definite = all(copy.done() and _is_definite(copy.result()) for copy in copies)
        return reply if is_definite else NO_RESPONSE

    def _give_up(self, path, key, last_reply):
        if self._plan.has_healthy_cluster:
            return super()._give_up(path, key, last_reply)
        return last_reply

    def _compare_results(self, path, key, replies):
        results = {_result_in(reply) for reply in replies if reply.outcome is Outcome.ACKNOWLEDGED}
        if len(results) > 1:
            self._report("first result", path, f"{key} returned {sorted(results)}")


def _is_definite(reply):
    return reply.outcome is Outcome.FAILED and reply.headers.get("x-dynamo-definite") != "false"


def _result_in(reply):
    """The status of a response, and that of each entry of a transaction."""
    entries = json.loads(reply.body)["results"] if reply.body.startswith(b"{") else ()
    return reply.status, *((entry["key"], entry["status"]) for entry in entries)
