"""Routes for regions."""

from collections.abc import Iterator
from operator import attrgetter
from typing import Final

from dynamo.core.users.permissions import Permission
from dynamo.http.openapi.answers import (
    TEXT_BODY,
    WITH_BODY,
    json_content,
    json_response,
    response_object,
)
from dynamo.http.routes.route import HttpRoute, report_responses

_POSTS: Final = {
    "card": ("makeCard", "Naming", "Make the card of this region; the first call names it."),
    "add": ("addRegion", "Card", "Link with the region of a card; or take its new addresses."),
    "turn": ("turnRegion", "Turn", "Pause, resume or remove another region."),
    "share": ("shareBucket", "Sharing", "Share a bucket or bucket type; or change or end that."),
    "channels": ("shareChannels", "ChannelSharing", "Share channels; or change or end that."),
    "wait": ("waitForRegion", "Awaited", "Wait until a region has all that was acknowledged here."),
}
"""The OpenAPI operation id, body schema and description of each POST route.

The key is the last segment of the route's path, which is also the name of its handler.
"""


def routes() -> Iterator[HttpRoute]:
    """The routes."""
    yield HttpRoute(
        "GET",
        "/admin/regions",
        lambda on: on.regions.status,
        "readRegions",
        "Read how far the other regions are behind, and what is shared with them.",
        report_responses("Regions"),
        needs=(Permission.OBSERVE,),
    )
    too_low = response_object(
        "The level is too low.", TEXT_BODY, ("X-Dynamo-Acks", "X-Dynamo-Definite")
    )
    for end, (name, body, description) in _POSTS.items():
        done = json_response("It is done.", "Card" if end == "card" else "Regions")
        yield HttpRoute(
            "POST",
            f"/admin/regions/{end}",
            attrgetter(f"regions.{end}"),
            name,
            description,
            {**WITH_BODY, "200": done, "409": too_low},
            needs=(Permission.OPERATE if end == "wait" else Permission.ADMIN,),
            body={"required": True, "content": json_content(body)},
        )
