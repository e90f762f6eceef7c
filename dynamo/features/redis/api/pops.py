"""Blocking pops: pops from the first non-empty one of several keys, or waits for an element.

Each attempt is an ordinary update of one key, or a transaction if it moves the element. A waiting
pop does not count for admission control; `features/redis/node/blocking_pops/` wakes it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from dynamo.api.memory.answers import AnswerMemoryReservation
from dynamo.core.datatypes.operations import READ_KEY, Outcome, Refusal
from dynamo.core.ids import Key
from dynamo.errors import AccessRefused, BadRequest, DynamoError, NotReady
from dynamo.features.redis.api.databases import DatabaseService
from dynamo.features.redis.api.operations import OperationRunner
from dynamo.features.redis.node.blocking_pops.waiters import BlockedPop as BlockedPop
from dynamo.features.redis.node.blocking_pops.waiters import BlockedPopRegistry
from dynamo.features.redis.rules.pops import PopRequest
from dynamo.node.node import Node
from dynamo.node.tasks import wait_for_event

RETRYING_S_MAX: Final = 5.0
"""How long a pop is retried after errors that had no effect. It outlasts a failover."""

_RETRY_PAUSE_S: Final = 0.25
_SLEEP_S_MAX: Final = 3600.0  # timers take no infinite delay


class PopResult(NamedTuple):
    """The outcome of a pop (its elements or a refusal), and the key that it came from."""

    key: Key
    outcome: Outcome


class PopClient(NamedTuple):
    """The parts of a client's connection that a pop uses.

    Attributes:
        waiter: the state of the blocked pop's wait. The front end cancels the wait when the client
            disconnects.
        timeout_s: the timeout of each read and update.
        check: raises if the client's permission was revoked while it waited.
        probe: checks the socket, and cancels the wait if the client has disconnected.
    """

    waiter: BlockedPop
    memory: AnswerMemoryReservation
    timeout_s: float
    check: Callable[[], Awaitable[None] | None]
    probe: Callable[[], None] = lambda: None


class PopRunner:
    """Runs pops that name several keys, or block."""

    def __init__(self, node: Node, databases: DatabaseService, operations: OperationRunner) -> None:
        self._operations = operations
        self._node = node
        self._databases = databases
        self._clock_s = asyncio.get_running_loop().time

    @property
    def blocked_clients(self) -> int:
        """How many clients of this node are blocked in a pop."""
        return len(self._node.installed[BlockedPopRegistry])

    async def pop(self, request: PopRequest, client: PopClient) -> PopResult | None:
        """Pop, or return None when the time is up. An attempt that has begun is always finished.

        Raises:
            DynamoError: an attempt has failed, or the waiter was ended.
        """
        if not request.wait_s:
            return await self._pop_first_available(request, client)
        until_s = self._clock_s() + request.wait_s
        waiter = client.waiter
        if popped := await self._with_retries(self._pop_first_available, request, client, until_s):
            return popped
        with self._node.installed[BlockedPopRegistry].register_waiter(
            waiter, request.keys, request.kind
        ):
            while popped is None and (left_s := until_s - self._clock_s()) > 0:
                await wait_for_event(waiter.event, min(left_s, _SLEEP_S_MAX))
                waiter.event.clear()
                _require_present(waiter)
                popped = await self._with_retries(self._pop_when_woken, request, client, until_s)
        return popped

    async def _with_retries(
        self,
        attempt: Callable[[PopRequest, PopClient], Awaitable[PopResult | None]],
        request: PopRequest,
        client: PopClient,
        until_s: float,
    ) -> PopResult | None:
        last_s = min(until_s, self._clock_s() + RETRYING_S_MAX) - _RETRY_PAUSE_S
        while True:
            try:
                return await attempt(request, client)
            except (BadRequest, AccessRefused):
                raise
            except DynamoError as error:
                if not error.definite or client.waiter.is_ended or self._clock_s() > last_s:
                    raise
            await asyncio.sleep(_RETRY_PAUSE_S)

    async def _pop_first_available(
        self, request: PopRequest, client: PopClient
    ) -> PopResult | None:
        """Try to pop from the first key, and then from each other key that exists."""
        first, *others = request.keys
        if popped := await self._pop_from(first, request, client):
            return popped
        for key in await self._existing_keys(others, client) if len(others) > 1 else others:
            if popped := await self._pop_from(key, request, client):
                return popped
        return None

    async def _existing_keys(self, keys: Sequence[Key], client: PopClient) -> list[Key]:
        """Those of `keys` that exist.

        Reading them first saves time: reads run concurrently, whereas pops must run one by one.
        """
        steps = [(key, [READ_KEY]) for key in keys]
        deadline_s = self._clock_s() + client.timeout_s
        try:
            seen = await self._databases.run_key_operations(steps, deadline_s, client.memory)
        finally:
            client.memory.release()
        return [key for key, result in zip(keys, seen, strict=True) if result.found is not None]

    async def _pop_when_woken(self, request: PopRequest, client: PopClient) -> PopResult | None:
        """Try to pop from the keys for which the blocked client was woken.

        As in Redis, a key of the wrong type is skipped.
        """
        ready = client.waiter.ready
        if ready and (check := client.check()) is not None:
            await check
        for key in filter(ready.__contains__, request.keys):
            ready.remove(key)
            try:
                popped = await self._pop_from(key, request, client)
            except DynamoError:
                ready.add(key)
                raise
            if popped and (request.destination or popped.outcome.refusal is not Refusal.WRONG_KIND):
                return popped
        return None

    async def _pop_from(self, key: Key, request: PopRequest, client: PopClient) -> PopResult | None:
        if request.wait_s:
            client.probe()
        _require_present(client.waiter)
        outcome: Outcome | None
        if request.destination is None:
            steps = [(key, [request.operation])]
            deadline_s = self._clock_s() + client.timeout_s
            (outcome,) = await self._databases.run_key_operations(steps, deadline_s, client.memory)
        else:
            self._operations.require_transactions(key[:2], "moving an element to another list")
            client.memory.release()  # that of an earlier attempt
            reads = [(name, READ_KEY) for name in (key, request.destination[0])]
            move = partial(request.apply, key)
            outcome = await self._operations.run_program(
                move, reads, client.timeout_s, client.memory
            )
        return PopResult(key, outcome) if outcome and (outcome.number or outcome.refusal) else None


def _require_present(waiter: BlockedPop) -> None:
    if waiter.is_ended:
        raise NotReady("the connection is being closed")
