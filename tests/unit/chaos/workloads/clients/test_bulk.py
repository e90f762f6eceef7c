"""Requests in one event loop iteration form a bulk request, cancelled with its owner."""

import asyncio

from chaos.workloads.clients.bulk import BulkBucket
from dynamo.errors import DeadlineExceeded


class Bucket:
    """Fails each request with `error`, or never answers."""

    def __init__(self, error=None):
        self.error, self.requests, self.begun, self.has_ended = error, [], asyncio.Event(), False

    async def get_many(self, keys):
        self.requests.append(keys)
        self.begun.set()
        try:
            if self.error is None:
                await asyncio.Event().wait()
            raise self.error
        finally:
            await asyncio.sleep(0)  # closing a connection takes its time
            self.has_ended = True


async def test_bulk_error_is_raised_for_each_key_but_not_in_task_group():
    bucket = Bucket(DeadlineExceeded(definite=True))
    async with asyncio.TaskGroup() as group:
        bulk = BulkBucket(bucket, group)
        results = await asyncio.gather(bulk.get("a"), bulk.get("b"), return_exceptions=True)
    assert bucket.requests == [["a", "b"]]
    assert results == [bucket.error, bucket.error]


async def test_cancelling_task_group_owner_ends_bulk_request():
    bucket, callers = Bucket(), []

    async def step():
        async with asyncio.TaskGroup() as group:
            callers.append(asyncio.create_task(BulkBucket(bucket, group).get("a")))
            await asyncio.Event().wait()

    owner = asyncio.create_task(step())
    await bucket.begun.wait()
    owner.cancel()
    await asyncio.wait([owner])
    assert bucket.has_ended
    await asyncio.wait(callers)
