"""All routes."""

from typing import Final

from dynamo.features.dumps.http import dump_routes as dumps
from dynamo.features.dumps.http import transfer_routes as transfers
from dynamo.features.regions.http import routes as regions
from dynamo.features.watches.http import routes as watches
from dynamo.http.routes import (
    admin,
    buckets,
    bulk,
    datatypes,
    objects,
    server,
    transactions,
    users,
    versions,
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
