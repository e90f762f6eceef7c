"""Repeats a write with one idempotency key until its outcome is known or its deadline passes.

Failover tries each endpoint once, one at a time. If the outcome is still unknown after that, this
module pauses and starts another round. Once an attempt has had an unknown outcome, only a success,
a missing key or a failed condition settles it. Any other error describes only the latest attempt,
so the write then waits for its overdue attempts (`attempts.py`). If they do not settle it either,
the caller gets the earlier error, which is not `definite`.

All state belongs to one transport, and so to one event loop of one process. Threads and forked
processes therefore never use the same lane concurrently.
"""

import asyncio
import os
import random
from dataclasses import replace

from dynamo.client.answers import HttpAnswer, body_text, has_reached_primary, is_not_found
from dynamo.client.errors import NoAnswer
from dynamo.client.network.tasks import stop_tasks
from dynamo.client.requests import ClientRequest, RetryState
from dynamo.client.retryable.attempts import overdue_answers, time_of_rejection
from dynamo.client.retryable.keys import IdempotencyKeys, RetryLane
from dynamo.client.retryable.support import RetryMode, RetryModes, Send
from dynamo.core.ids import Bucket
from dynamo.core.support.backoff import next_backoff_s
from dynamo.core.support.warning_codes import WarningCode
from dynamo.errors import DynamoError, OutOfSpace

_PAUSE_S_MIN = 0.05
_PAUSE_S_MAX = 1.0
_KEYS_MAX = 3
"""How many keys a write tries, if nodes reject the time in them."""


class WriteRetrier:
    """Sends the puts, deletes and touches of one transport. Create it in a running event loop."""

    def __init__(self, send: Send, *, retry_writes: bool) -> None:
        self._send = send
        self._now_s = asyncio.get_running_loop().time
        # Not `random`: processes that use the same seed would get the same lanes.
        self._keys = IdempotencyKeys(self._now_s, os.urandom)
        self._modes = RetryModes(send, self._keys.set_time, retry_writes=retry_writes)
        self._is_closed = False

    async def close(self) -> None:
        """Cancel all background work, and start no further rounds."""
        self._is_closed = True
        await self._modes.close()

    def may_retry(self, bucket: Bucket) -> bool:
        """False if the bucket's writes are known to need no idempotency key."""
        return self._modes.cached_mode(bucket) is not RetryMode.NONE

    async def write(self, bucket: Bucket, request: ClientRequest, deadline_s: float) -> HttpAnswer:
        """Send a write, with retries if its bucket allows them. See `Transport.exchange`."""
        mode = self._modes.cached_mode(bucket) or await self._modes.look_up(
            bucket, request.encoded_key, (deadline_s - self._now_s()) / 2
        )
        is_consistent = mode is RetryMode.CONSISTENT
        if mode is RetryMode.NONE or (request.is_idempotent and not is_consistent):
            return await self._send(request, deadline_s)
        is_definite = True
        try:
            for rejections in range(_KEYS_MAX):
                lane = self._keys.acquire(is_new=rejections > 0)
                retry = RetryState(lane.key, is_consistent, window_ms=self._modes.window_ms)
                try:
                    answer = await self._send_with_key(request, lane, retry, deadline_s)
                except OutOfSpace:
                    if retry.unknown is not None or self._now_s() >= deadline_s:
                        raise
                    break
                if time_of_rejection(answer) is None:
                    if WarningCode.NOT_RETRYABLE in answer.warning_codes:
                        self._modes.forget(bucket)
                    return answer
                # In an ordinary bucket, the rejected attempt may have been visible until a flush.
                is_definite = is_consistent
                if self._now_s() >= deadline_s:
                    raise NoAnswer(f"timed out: {body_text(answer)}", definite=is_definite)
            # The idempotency key may be the only obstacle: recording it takes disk space, and a
            # ledger rejects all keys for a while if the clocks are set back.
            return await self._send(request, deadline_s)
        except DynamoError as error:
            if not is_definite:
                error.definite = False
            raise

    async def _send_with_key(
        self, request: ClientRequest, lane: RetryLane, retry: RetryState, deadline_s: float
    ) -> HttpAnswer:
        """Return the response that describes all attempts with one idempotency key, or raise."""
        cluster_ms = None
        try:
            answer = await self._send_in_rounds(request.with_retry(retry), retry, deadline_s)
            if (cluster_ms := time_of_rejection(answer)) is not None:
                self._keys.set_time(cluster_ms)
            if retry.unknown is None:
                return answer
            if not _settles_outcome(answer):
                earlier = await overdue_answers(retry, deadline_s - self._now_s())
                if earlier is None:
                    reason = f"{answer.status}: {body_text(answer)}"
                    retry.unknown.add_note(f"The last retry failed: {reason}")
                    raise retry.unknown
                answer = min(earlier, key=lambda response: response.status, default=answer)
            return replace(answer, may_be_resent=False)
        finally:
            if cluster_ms is None:  # a rejected lane may be ahead of the cluster time
                self._keys.release(lane)
            await stop_tasks(retry.overdue)

    async def _send_in_rounds(
        self, request: ClientRequest, retry: RetryState, deadline_s: float
    ) -> HttpAnswer:
        backoff_s = 0.0
        while True:
            try:
                return await self._send(request, deadline_s)
            except DynamoError as error:
                if retry.unknown is None:
                    raise
                failure = error
            backoff_s = next_backoff_s(backoff_s, _PAUSE_S_MIN, _PAUSE_S_MAX)
            is_useful = retry.has_attempts_left and not isinstance(failure, OutOfSpace)
            if not is_useful or self._now_s() + backoff_s >= deadline_s:
                break
            await asyncio.sleep(random.uniform(backoff_s / 2, backoff_s))
            if self._is_closed or self._now_s() >= deadline_s:
                break
        if not failure.definite:
            raise failure
        retry.unknown.add_note(f"The last retry failed: {failure}")
        raise retry.unknown


def _settles_outcome(answer: HttpAnswer) -> bool:
    """Whether the response to a retry is the outcome of the whole write."""
    is_negative = answer.status == 412 or is_not_found(answer)
    is_stored = answer.status <= 300 or WarningCode.NO_VALUE_FOUND in answer.warning_codes
    return is_stored or (is_negative and has_reached_primary(answer))
