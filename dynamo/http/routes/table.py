"""All routes."""

from typing import Final

from dynamo.http.routes import admin, buckets, objects, server

ROUTES: Final = (*server.routes(), *buckets.routes(), *objects.routes(), *admin.routes())
