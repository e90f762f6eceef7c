"""Keeps the overdue attempts of a write open until the write ends.

A node may reject a retry although the earlier attempt is merely slow. The response to that attempt
then decides the outcome, as it would have without retries.
"""

import asyncio
from collections.abc import Awaitable, Callable
from uuid import UUID

from dynamo.client.answers import HttpAnswer, body_text
from dynamo.client.network.tasks import stop_tasks
from dynamo.client.requests import EndpointAttempt, RetryState
from dynamo.client.retryable.keys import TIME_MS_MAX
from dynamo.errors import DynamoError, OutcomeUnknown

_Exchange = Callable[[], Awaitable[HttpAnswer]]


async def send_attempt(
    retry: RetryState, attempt: EndpointAttempt, exchange: _Exchange
) -> HttpAnswer:
    """Run `exchange`. If this is cancelled after sending, it continues in `retry.overdue`."""
    attempt.is_unsent = True
    task = asyncio.create_task(_send_and_check_expiry(retry, exchange))
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        if attempt.is_unsent:
            await stop_tasks([task])
        else:
            retry.overdue.append(task)
        raise
    return task.result()


async def overdue_answers(retry: RetryState, wait_s: float) -> list[HttpAnswer] | None:
    """Wait for all attempts of unknown outcome, and return the responses that are not rejections.

    Returns None if the outcome of any attempt remains unknown.
    """
    if len(retry.overdue) != retry.number - 1:
        return None
    _, pending = await asyncio.wait(retry.overdue, timeout=wait_s)
    if pending or any(task.cancelled() for task in retry.overdue):
        return None
    answers = []
    for task in retry.overdue:
        if (error := task.exception()) is None:
            answers.append(task.result())
        elif not (isinstance(error, DynamoError) and error.definite):
            return None
    return [answer for answer in answers if time_of_rejection(answer) is None]


def time_of_rejection(answer: HttpAnswer) -> int | None:
    """The cluster time in a response that rejects an attempt, or None for any other response."""
    text = answer.headers.get("x-dynamo-time", "") if answer.status == 409 else ""
    is_time = text.isdecimal() and len(text) < len(str(TIME_MS_MAX))
    return int(text) if is_time else None


async def _send_and_check_expiry(retry: RetryState, exchange: _Exchange) -> HttpAnswer:
    """Raise `OutcomeUnknown` if the idempotency key expired while the attempt was in flight.

    A proxy may have delivered another copy of the attempt while the key was still valid.
    """
    now_s = asyncio.get_running_loop().time
    sent_s = now_s()
    answer = await exchange()
    if (cluster_ms := time_of_rejection(answer)) is not None:
        expired_at_ms = int.from_bytes(UUID(retry.key).bytes[:6]) + retry.window_ms
        if 0 < cluster_ms - expired_at_ms <= 1000 * (now_s() - sent_s):
            raise OutcomeUnknown(body_text(answer))
    return answer
