"""All routes of a node with every feature."""

from dynamo.http.routes.table import routes_with
from dynamo.installed import FEATURES

ROUTES = routes_with(FEATURES)
