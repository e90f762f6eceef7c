"""A client for watches, which checks every event against the OpenAPI document."""

import asyncio
import json
from contextlib import asynccontextmanager
from functools import cache

import aiohttp
from jsonschema_rs import validator_for

from dynamo.http.description import openapi_document_bytes
from dynamo.installed import FEATURES

WAIT_S = 30.0


@cache
def _event_validator():
    components = json.loads(openapi_document_bytes("1.2.3", FEATURES))["components"]
    return validator_for({"$ref": "#/components/schemas/WatchEvent", "components": components})


class WatchStream:
    """The response to a watch, in either format."""

    def __init__(self, response):
        self.response = response
        self.status = response.status
        self.headers = response.headers

    async def event(self):
        """The next event of any kind, or None at the end of the stream."""
        async with asyncio.timeout(WAIT_S):
            line = await self.response.content.readline()
            if line and self.response.content_type == "text/event-stream":
                assert await self.response.content.readline() == b"\n"
                if line.startswith(b"retry: "):
                    return await self.event()
                assert line.startswith(b"data: ")
                line = line.removeprefix(b"data: ")
        if not line:
            return None
        event = json.loads(line)
        _event_validator().validate(event)
        return event

    async def next(self):
        """The next event that is not a status line, or None at the end of the stream."""
        async with asyncio.timeout(WAIT_S):
            while (event := await self.event()) and "unreachable" in event:
                pass
        return event

    async def initial(self):
        """The events before `synced`."""
        assert self.status == 200, await self.response.text()
        events = []
        while (event := await self.next()) != {"synced": True}:
            assert event is not None, events
            events.append(event)
        return events

    async def last(self):
        """The event that ends the stream."""
        while "ended" not in (event := await self.next()):
            pass
        assert await self.event() is None
        return event


@asynccontextmanager
async def watching(url, headers=None, **options):
    """Open a watch on a connection of its own. Like a browser, this accepts gzip."""
    async with (
        aiohttp.ClientSession(read_bufsize=2**17) as session,
        session.get(url, headers=headers, **options) as response,
    ):
        transport = response.connection and response.connection.transport
        try:
            yield WatchStream(response)
        finally:
            if transport:  # a graceful TLS shutdown could outlast the test's event loop
                transport.abort()


def values_of(event):
    """The texts of a key's values, sorted."""
    return sorted(value["value"] for value in event["values"])
