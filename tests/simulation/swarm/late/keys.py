"""Reads and writes one key over the simulated network, without the Python client."""

import asyncio
import re
from contextlib import closing

from chaos.simulation.front_ends import HTTP_PORT
from tests.simulation.support.checks import Violation
from tests.support.http_client import HttpClient

CONSISTENT = "consistent"
SETS = "sets"
KINDS = ("default", CONSISTENT, "siblings")
HEADERS = {"Content-Type": "text/plain", "Accept": "multipart/mixed, */*;q=0.5"}


async def send(node, method, path, headers=None, body=b""):
    """Send a request on a new connection, which is closed normally even on cancellation."""
    client = HttpClient(*await asyncio.open_connection(node, HTTP_PORT))
    with closing(client.writer):
        return await client.ask(method, path, HEADERS | (headers or {}), body)


def is_definite(response):
    return response.headers.get("x-dynamo-definite") == "true"


class CheckedKey:
    """The only key of a bucket. Values are words in angle brackets."""

    def __init__(self, world, bucket):
        self.world, self.bucket, self.rng = world, bucket, world.rng(bucket)
        self.kind = self.rng.choice(KINDS)
        self.bucket_path = f"/types/{self.kind}/buckets/{bucket}"
        self.path = f"{self.bucket_path}/keys/k"
        self.violations = []

    async def ask(self, method, path, headers=None, body=b""):
        """Send a request that must succeed to any node."""
        response = await send(self.rng.choice(self.world.names), method, path, headers, body)
        assert response.status in (200, 204, 300, 404), (method, path, response)
        return response

    async def read(self):
        """The values on all replicas, and the headers of the response."""
        response = await self.ask("GET", f"{self.path}?r=all&pr=all")
        return sorted(re.findall(r"<(\w+)>", response.text)), response.headers

    async def read_context(self):
        _, headers = await self.read()
        return {"X-Riak-Vclock": headers["x-riak-vclock"]} if "etag" in headers else {}

    def report(self, rule, text):
        self.violations.append(Violation(rule=rule, key=self.path, text=f"{self}: {text}"))
