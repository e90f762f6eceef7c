"""Repeats a write with one idempotency key until its outcome is known or its deadline passes.

Failover tries each endpoint once, one at a time. If the outcome is still unknown after that, this
module pauses and starts another round. Once an attempt has had an unknown outcome, only a success,
a missing key or a failed condition settles it. Any other error describes only the latest attempt,
so the caller gets the earlier error, which is not `definite`.

All state belongs to one transport, and so to one event loop of one process. Threads and forked
processes therefore never use the same lane concurrently.
"""

import asyncio
import os
import random
from dataclasses import replace

from dynamo.client.answers import HttpAnswer, body_text, has_reached_primary, is_not_found
from dynamo.client.headers import WARNING
from dynamo.client.requests import ClientRequest, RetryState
from dynamo.client.retryable.keys import TIME_MS_MAX, IdempotencyKeys
from dynamo.client.retryable.support import RetryMode, RetryModes, Send
from dynamo.core.ids import Bucket
from dynamo.core.support.backoff import next_backoff_s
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
        for rejections in range(_KEYS_MAX):
            lane, cluster_ms = self._keys.acquire(is_new=rejections > 0), None
            retry = RetryState(lane.key, is_consistent)
            try:
                answer = await self._send_in_rounds(request.with_retry(retry), retry, deadline_s)
                cluster_ms = _time_of_rejection(answer)
            except OutOfSpace:
                if retry.unknown is not None or self._now_s() >= deadline_s:
                    raise
                break
            finally:
                if cluster_ms is None:  # a rejected lane may be ahead of the cluster time
                    self._keys.release(lane)
            if cluster_ms is not None:
                self._keys.set_time(cluster_ms)
            if retry.unknown is not None:
                return _require_settled(answer, retry.unknown)
            if cluster_ms is None or self._now_s() >= deadline_s:
                if "not-retryable:" in answer.headers.get(WARNING, ""):
                    self._modes.forget(bucket)
                return answer
        # Nothing has taken effect, and the idempotency key may be the only obstacle: recording it
        # takes disk space, and a ledger rejects all keys for a while if the clocks are set back.
        return await self._send(request, deadline_s)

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


def _time_of_rejection(answer: HttpAnswer) -> int | None:
    """The cluster time in a response that rejects an attempt, or None for any other response."""
    text = answer.headers.get("x-dynamo-time", "") if answer.status == 409 else ""
    is_time = text.isdecimal() and len(text) < len(str(TIME_MS_MAX))
    return int(text) if is_time else None


def _require_settled(answer: HttpAnswer, unknown: DynamoError) -> HttpAnswer:
    """Return the response to a retry if it is the outcome of the whole write, or else raise."""
    is_negative = answer.status == 412 or is_not_found(answer)
    if answer.status <= 300 or (is_negative and has_reached_primary(answer)):
        return replace(answer, may_be_resent=False)
    unknown.add_note(f"The last retry failed: {answer.status}: {body_text(answer)}")
    raise unknown
