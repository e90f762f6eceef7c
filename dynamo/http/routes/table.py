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
    transactions,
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
    *transactions.routes(),
    *datatypes.routes(),
    *admin.routes(),
    *dumps.routes(),
    *transfers.routes(),
    *users.routes(),
    *regions.routes(),
)
