"""The optional features of a node. Without them, it serves the store over HTTP only.

A feature must follow those that it needs.
"""

from typing import Final

from dynamo.features.dumps.feature import Dumps
from dynamo.features.redis.feature import Redis
from dynamo.features.regions.feature import Regions
from dynamo.features.watches.feature import Watches
from dynamo.node.feature import Feature

FEATURES: Final[tuple[type[Feature], ...]] = (Redis, Watches, Dumps, Regions)
