"""Routes for `dynamo dump` and `dynamo restore`. Their bodies are in `../rules/contents.py`."""

from collections.abc import Iterator
from typing import Final

from dynamo.core.users.permissions import Permission
from dynamo.features.dumps.http.dump_handlers import DumpHandlers
from dynamo.http.openapi.answers import (
    BINARY_BODY,
    WITH_BODY,
    Answers,
    response_object,
    response_ref,
)
from dynamo.http.openapi.parts import Json
from dynamo.http.routes.route import HttpRoute

_DUMPS: Final = (Permission.OPERATE, Permission.GET, Permission.LIST_KEYS)
_RESTORES: Final = (
    Permission.OPERATE,
    Permission.PUT,
    Permission.SET_BUCKET,
    Permission.SET_BUCKET_TYPE,
)
_BODY: Final[Json] = {"required": True, "content": BINARY_BODY}


def _answers(description: str) -> Answers:
    done = response_object(description, BINARY_BODY, ("Vary",))
    return {**WITH_BODY, "200": done, "404": response_ref("UnknownType")}


def routes() -> Iterator[HttpRoute]:
    """The routes."""
    yield HttpRoute(
        "POST",
        "/admin/dump",
        lambda on: on.of_feature(DumpHandlers).begin,
        "beginDump",
        "Start a dump. The request waits until pending hints have been delivered.",
        _answers("The dump header, and a list of the nodes that are behind."),
        needs=_DUMPS,
        body=_BODY,
        no_store=True,
    )
    yield HttpRoute(
        "POST",
        "/admin/dump/pages",
        lambda on: on.of_feature(DumpHandlers).page,
        "readDumpPage",
        "Read the next page of a dump. The request fails if the page could be missing"
        " an acknowledged write.",
        _answers("The keys, their stored states, and the position of the next page."),
        needs=_DUMPS,
        body=_BODY,
        no_store=True,
    )
    yield HttpRoute(
        "POST",
        "/admin/dump/changes",
        lambda on: on.of_feature(DumpHandlers).changes,
        "collectDumpChanges",
        "Find the keys that transactions have locked during a dump. The request can delay new"
        " transactions for a second.",
        _answers("The keys, and the state to send with the next request."),
        needs=_DUMPS,
        body=_BODY,
        no_store=True,
    )
    yield HttpRoute(
        "POST",
        "/admin/dump/keys",
        lambda on: on.of_feature(DumpHandlers).reread,
        "rereadDumpKeys",
        "Read the keys that transactions have changed during a dump again.",
        _answers("The keys, their stored states, and those that are still locked."),
        needs=_DUMPS,
        body=_BODY,
        no_store=True,
    )
    yield HttpRoute(
        "POST",
        "/admin/restore",
        lambda on: on.of_feature(DumpHandlers).prepare,
        "prepareRestore",
        "Create the bucket types and properties recorded in a dump.",
        {
            **_answers(
                "The types and properties that were created, and those that differ from the dump."
            ),
            "409": response_ref("LevelTooLow"),
        },
        needs=_RESTORES,
        body=_BODY,
        no_store=True,
    )
    yield HttpRoute(
        "POST",
        "/admin/restore/preview",
        lambda on: on.of_feature(DumpHandlers).preview,
        "previewRestore",
        "Preview the bucket types and properties that a restore would set.",
        {
            **_answers("The types and properties that would be created or that differ."),
            "409": response_ref("LevelTooLow"),
        },
        needs=_RESTORES,
        body=_BODY,
        no_store=True,
    )
    yield HttpRoute(
        "POST",
        "/admin/restore/keys",
        lambda on: on.of_feature(DumpHandlers).keys,
        "restoreKeys",
        "Restore or roll back a page of a dump. In a dry run, the request changes nothing.",
        {
            **_answers(
                "What happened to each processed key. Keys at the end of the page may remain"
                " unprocessed."
            ),
        },
        needs=_RESTORES,
        body=_BODY,
        no_store=True,
    )
    yield HttpRoute(
        "POST",
        "/admin/restore/pages",
        lambda on: on.of_feature(DumpHandlers).restore,
        "restorePage",
        "Merge a page of a dump into the cluster.",
        {
            **_answers(
                "The outcome for each processed key. Keys at the end of the page may remain"
                " unprocessed."
            ),
        },
        needs=_RESTORES,
        body=_BODY,
        no_store=True,
    )
