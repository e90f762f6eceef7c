"""Routes for streams of the changes of keys."""

from collections.abc import Iterator
from typing import Final

from dynamo.core.users.permissions import Permission
from dynamo.features.watches.http.handlers import EVENT_STREAM, JSON_LINES, WatchHandlers
from dynamo.http.openapi.answers import ALWAYS, Answers, response_object, response_ref
from dynamo.http.openapi.parameters import WATCHED_KEY
from dynamo.http.openapi.parts import TEXT, schema_ref
from dynamo.http.routes.route import BUCKETS, HttpRoute

_STREAM: Final[Answers] = {
    **ALWAYS,
    "200": response_object(
        "A stream that stays open. Each line, or the `data` of each server-sent event, is one"
        " `WatchEvent`.",
        {JSON_LINES: {"schema": schema_ref("WatchEvent")}, EVENT_STREAM: {"schema": TEXT}},
        ("Vary",),
    ),
    "404": response_ref("UnknownType"),
}


def routes() -> Iterator[HttpRoute]:
    """The routes."""
    for style, buckets in (("", "/buckets"), ("Typed", "/types/{bucket_type}/buckets")):
        yield HttpRoute(
            "GET",
            f"{buckets}/{{bucket}}/watch",
            lambda on: on.of_feature(WatchHandlers).watch,
            f"watch{style}Keys",
            "Stream the current and later states of keys. Name the keys with `key`, or select them"
            " with any of `prefix`, `start`, `end` and `group`, which also requires the permission"
            " to list keys. Both bounds are inclusive. The response has JSON lines, or server-sent"
            " events if `Accept` asks for `text/event-stream`.",
            _STREAM,
            (WATCHED_KEY, "prefix", "start", "end", "group", "json"),
            needs=(Permission.GET,),
            tag=BUCKETS,
            no_store=True,
        )
