"""All routes."""

from typing import Final

from dynamo.http.routes import (
    admin,
    buckets,
    bulk,
    datatypes,
    dumps,
    objects,
    regions,
    server,
    transfers,
    users,
    versions,
    watches,
)

ROUTES: Final = (
    *server.routes(),
    *buckets.routes(),
    *objects.routes(),
    *versions.routes(),
    *watches.routes(),
    *bulk.routes(),
    *datatypes.routes(),
    *admin.routes(),
    *dumps.routes(),
    *transfers.routes(),
    *users.routes(),
    *regions.routes(),
)
