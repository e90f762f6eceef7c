"""Routes for regions."""

from collections.abc import Iterator
from functools import partial
from typing import Final

from dynamo.core.users.permissions import Permission
from dynamo.features.regions.http.handlers import RegionHandlers
from dynamo.http.openapi.answers import (
    WITH_BODY,
    json_content,
    json_response,
)
from dynamo.http.resources.resources import Handler, ResourceHandlers
from dynamo.http.routes.route import HttpRoute, report_responses

_POSTS: Final = {
    "card": (
        "makeCard",
        "Naming",
        "Create this region's card. The first call also names the region.",
    ),
    "add": (
        "addRegion",
        "Card",
        "Link to the region described by a card, or update its addresses.",
    ),
    "turn": ("turnRegion", "Turn", "Pause, resume or remove another region."),
    "share": (
        "shareBucket",
        "Sharing",
        "Start, change or stop replication of a bucket or bucket type.",
    ),
    "channels": (
        "shareChannels",
        "ChannelSharing",
        "Start, change or stop replication of pub/sub channels.",
    ),
    "wait": (
        "waitForRegion",
        "Awaited",
        "Wait until a region has received all writes acknowledged in this one.",
    ),
}
"""The OpenAPI operation id, body schema and description of each POST route.

The key is the last segment of the route's path, which is also the name of its handler.
"""


def _handler(name: str, on: ResourceHandlers) -> Handler:
    handler: Handler = getattr(on.of_feature(RegionHandlers), name)
    return handler


def routes() -> Iterator[HttpRoute]:
    """The routes."""
    yield HttpRoute(
        "GET",
        "/admin/regions",
        lambda on: on.of_feature(RegionHandlers).status,
        "readRegions",
        "Get the replication lag and the replicated buckets of each region.",
        report_responses("Regions"),
        needs=(Permission.OBSERVE,),
    )
    for end, (name, body, description) in _POSTS.items():
        done = json_response("The request succeeded.", "Card" if end == "card" else "Regions")
        yield HttpRoute(
            "POST",
            f"/admin/regions/{end}",
            partial(_handler, end),
            name,
            description,
            {**WITH_BODY, "200": done},
            needs=(Permission.OPERATE if end == "wait" else Permission.ADMIN,),
            body={"required": True, "content": json_content(body)},
        )
