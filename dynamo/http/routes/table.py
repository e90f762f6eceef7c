"""All routes."""

from typing import Final

from dynamo.http.routes import admin, buckets, datatypes, objects, server, users

ROUTES: Final = (
    *server.routes(),
    *buckets.routes(),
    *objects.routes(),
    *datatypes.routes(),
    *admin.routes(),
    *users.routes(),
)
