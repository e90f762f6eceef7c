"""Schemas of siblings, receipts and preference lists. Pure."""

from collections.abc import Mapping
from typing import Final

from dynamo.core.receipts import Outcome
from dynamo.http.openapi.parts import (
    FLAG,
    NODE,
    NUMBER,
    TEXT,
    WHOLE,
    Json,
    array_schema,
    object_schema,
    schema_of,
)

_MS: Final = schema_of("Milliseconds since it began.", NUMBER)


def _asked_nodes_schema(description: str) -> Json:
    """The schema of a receipt's list of the nodes that were asked."""
    of_a_node = object_schema(
        "One node that was asked.",
        {
            "node": NODE,
            "answer": schema_of(
                "What came of it.", {"enum": [outcome.value for outcome in Outcome]}
            ),
        },
        stands_in_for=schema_of("The primary in whose place it was asked.", TEXT),
        version=schema_of("What it holds: equal tags are equal versions.", TEXT),
        reason=schema_of("Why it failed.", TEXT),
        asked_ms=schema_of("When it was asked.", NUMBER),
        ms=_MS,
    )
    return schema_of(description, array_schema(of_a_node))


_ACCOUNT: Final = object_schema(
    "The course of one read or write.",
    {"coordinator": NODE, "replicas": _asked_nodes_schema("Who was asked, in that order.")},
    version=schema_of("What was answered or stored: equal tags are equal versions.", TEXT),
    met_ms=schema_of(
        "When the quorum was met; without `trace` the answer would have gone out.", NUMBER
    ),
    took_ms=_MS,
    repairs=_asked_nodes_schema("Primaries that lacked something, and were sent it."),
    hints=_asked_nodes_schema("Hints that the coordinator keeps itself."),
    forwarded_by=schema_of("The node that had the request, if another coordinated it.", TEXT),
    hop_ms=schema_of("Milliseconds that forwarding took.", NUMBER),
    term=schema_of("That of the coordinator of an ordered write.", NUMBER),
)

SCHEMAS: Final[Mapping[str, Json]] = {
    "SiblingTags": schema_of(
        "The tag of each sibling, for `?vtag=`, one a line after `Siblings:`.",
        {"type": "string", "pattern": "^Siblings:\n([0-9A-Za-z]+\n)*$"},
    ),
    "Siblings": schema_of("One part for each sibling, with headers of its own.", TEXT),
    "Receipt": object_schema(
        "What each replica answered; a delete without a context has a read and a write.",
        {},
        read=_ACCOUNT,
        write=_ACCOUNT,
    ),
    "PreferenceList": object_schema(
        "The nodes that are asked for a key now.",
        {
            "preflist": array_schema(
                object_schema(
                    "One replica.",
                    {
                        "partition": WHOLE,
                        "node": NODE,
                        "primary": schema_of("Not a stand-in.", FLAG),
                    },
                )
            )
        },
    ),
}
