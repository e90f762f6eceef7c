"""Clients that remember what was acknowledged, and notice every answer that contradicts it."""

import asyncio
import time
from contextlib import asynccontextmanager
from random import Random
from typing import NamedTuple

from dynamo.client.client import Client
from dynamo.errors import DynamoError
from tests.search import sized
from tests.support.processes import eventually

CLIENTS = 4

_AT_ONCE = 32
_PAUSE_S = sized(0.02, thorough=0)
"""Without it the clients take all the CPU, also that of other tests."""


class Failure(NamedTuple):
    """A request that failed, and its times by `time.monotonic`."""

    sent_s: float
    failed_s: float
    error: DynamoError


class Witnesses:
    """Each key holds a number that its only writer counts up, with strict quorums R = W = 2.

    Attributes:
        wrong: reads that found nothing, or another number than they had to.
        failures: requests that failed.
        answered: the number of the others.
    """

    def __init__(self, bucket, *, keys, pause_s=_PAUSE_S):
        self._pause_s = pause_s
        self._bucket = bucket
        self.wrong = []
        self.failures = []
        self.answered = 0
        self._acknowledged = [0] * keys
        self._sent = [0] * keys
        self._is_stopping = False

    async def write_all(self, urls, *, in_bulk=True, **options):
        async with Client(urls, **options) as client:
            bucket = client.bucket(self._bucket)
            await bucket.set_properties({"allow_mult": True})
            first = {str(key): b"1" for key in range(len(self._sent))}
            if in_bulk:
                await bucket.put_many(first, w=2, sloppy_quorum=False)
            else:
                for key, body in first.items():
                    await bucket.put(key, body, w=2, sloppy_quorum=False)
        self._sent, self._acknowledged = [1] * len(first), [1] * len(first)

    async def read_all(self, urls, **options):
        keys = iter(range(len(self._sent)))

        async def work(bucket):
            for key in keys:
                await self._read(bucket, key)

        async with Client(urls, **options) as client, asyncio.TaskGroup() as group:
            for _ in range(_AT_ONCE):
                group.create_task(work(client.bucket(self._bucket)))

    @asynccontextmanager
    async def asking(self, urls, **options):
        """Four clients with these options read and write for as long as the block lasts."""
        self._is_stopping = False
        async with asyncio.TaskGroup() as group:
            for number in range(CLIENTS):
                group.create_task(self._ask(Client(urls, **options), number))
            await self.go_on()
            yield
            await self.go_on()
            self._is_stopping = True

    async def go_on(self, requests=200):
        """Wait until so many more requests were answered."""
        wanted = self.answered + requests
        await eventually(lambda: self.answered >= wanted, within_s=60, what="clients are answered")

    async def _ask(self, client, number):
        rng, own = Random(number), range(number, len(self._sent), CLIENTS)
        async with client:
            bucket = client.bucket(self._bucket)
            while not self._is_stopping:
                # A few keys are asked often, so that reads follow closely on writes.
                key, sent_s = rng.choice(rng.choice([own, own[:16]])), time.monotonic()
                try:
                    context = await self._read(bucket, key)
                    if rng.random() < 0.5:
                        sent_s = time.monotonic()
                        await self._write(bucket, key, context)
                except DynamoError as error:
                    self.failures.append(Failure(sent_s, time.monotonic(), error))
                await asyncio.sleep(self._pause_s)

    async def _read(self, bucket, key):
        found = await bucket.get(str(key), r=2, sloppy_quorum=False)
        self.answered += 1
        shown = [int(value.body) for value in found.siblings]
        if not self._acknowledged[key] <= max(shown, default=0) <= self._sent[key]:
            self.wrong.append(f"key {key} shows {shown} after {self._acknowledged[key]}")
        return found.context

    async def _write(self, bucket, key, context):
        self._sent[key] += 1
        body = b"%d" % self._sent[key]
        await bucket.put(str(key), body, context=context, w=2, sloppy_quorum=False)
        self._acknowledged[key] = self._sent[key]
        self.answered += 1
