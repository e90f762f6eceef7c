"""Encodes the replies of a batch, within limits on memory and CPU work.

A few bytes can ask for a large reply many times over, as SMEMBERS in a MULTI does. So replies are
rendered one at a time, and each piece is counted before it is copied.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import Final

from dynamo.errors import BadRequest, DynamoError, OutcomeUnknown
from dynamo.features.redis.rules.command import CommandPlan
from dynamo.features.redis.rules.replies import Reply, encode
from dynamo.features.redis.server import plans
from dynamo.features.redis.server.commands.command import RedisClient

_SMALL_BYTES: Final = 256  # replies up to this size are exempt from the memory limit
_COPIED_BYTES_PER_STEP: Final = 1024


async def encode_replies(
    client: RedisClient,
    batch: Sequence[CommandPlan],
    replies: Iterable[Reply],
    on_error: Callable[[int, bytes], None],
) -> bytearray:
    """Encode the replies to a batch of commands, and return their bytes.

    The bytes count against the memory that was already reserved for the values read. `on_error` is
    called for each error reply, also inside an EXEC's reply, with the index of its command in the
    batch.
    """
    output = bytearray()
    memory = client.memory
    work_counter = client.work_counter
    published = client.published
    for at, (plan, reply) in enumerate(zip(batch, replies, strict=True)):
        start = len(output)
        steps_max = work_counter.steps + plans.REPLY_STEPS_MAX
        try:
            for pieces in encode(reply, client.protocol):
                if pieces[0][:1] == b"-":
                    on_error(at, pieces[0])
                size_bytes = sum(map(len, pieces))
                work_counter.steps += len(pieces) + size_bytes // _COPIED_BYTES_PER_STEP
                if work_counter.steps > steps_max:
                    raise BadRequest(
                        "the reply is too expensive to build; request less data at a time"
                    )
                end = len(output) + size_bytes
                if end - start > _SMALL_BYTES and end > memory.size_bytes:
                    memory.add(end - memory.size_bytes)
                for piece in pieces:
                    output += piece
                if work_counter.is_pause_due:
                    await work_counter.pause()
        except DynamoError as error:
            unknown = OutcomeUnknown(f"the command was run, but {error}")
            had_effect = plans.may_write(plan) or client.published > published
            failure = plans.failure_reply(client, unknown if had_effect else error)
            output[start:] = b"".join(chain.from_iterable(encode(failure, client.protocol)))
            on_error(at, bytes(output[start:]))
        published = client.published
    memory.shrink_to(len(output))
    return output
