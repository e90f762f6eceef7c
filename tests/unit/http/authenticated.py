"""An HTTP front end with authentication enabled."""

import base64
import json
from contextlib import asynccontextmanager

from tests.support.http_client import PLAIN, connected, serving
from tests.unit.http.nodes import running


def basic(user, password):
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}


ADMIN = basic("local-admin", "of this start")


class HttpFrontEnd:
    def __init__(self, node, server, client):
        self.node = node
        self.server, self.client, self._made = server, client, 0

    async def status(self, method, path, login):
        async with connected(self.server) as client:
            return (await client.ask(method, path, {**PLAIN, **login}, b"")).status

    async def change(self, method, name, **change):
        body = json.dumps(change).encode()
        response = await self.client.ask(method, f"/admin/users/{name}", ADMIN, body)
        assert response.status == 200, response.body
        return json.loads(response.body)

    async def user(self, *grants, name=None, **change):
        """The login of a new user; a grant is a permission and the names of its scope."""
        self._made += 1
        name = name or f"user{self._made}"
        named = [
            dict(zip(("permission", "bucket_type", "bucket"), g, strict=False)) for g in grants
        ]
        made = await self.change("PUT", name, grant=named, **change)
        return basic(name, made["password"] or change["password"])


@asynccontextmanager
async def front_end(logins="required"):
    async with (
        running(logins=logins) as node,
        serving(node, local_password="of this start") as server,
        connected(server) as client,
    ):
        yield HttpFrontEnd(node, server, client)
