"""The optional features of a node. Without them, it serves the store over HTTP only.

A feature must follow those that it needs.
"""

from typing import Final

from dynamo.api.api import ApiFeature
from dynamo.features.dumps.feature import Dumps
from dynamo.features.redis.feature import Redis
from dynamo.features.regions.feature import RegionsFeature
from dynamo.features.watches.feature import Watches

FEATURES: Final[tuple[type[ApiFeature], ...]] = (Redis, Watches, Dumps, RegionsFeature)
