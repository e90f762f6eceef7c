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
    described_schema,
    object_schema,
)

_MS: Final = described_schema("Milliseconds since it began.", NUMBER)


def _asked_nodes_schema(description: str) -> Json:
    """The schema of a receipt's list of the nodes that were asked."""
    of_a_node = object_schema(
        "One node that was asked.",
        {
            "node": NODE,
            "answer": described_schema(
                "What came of it.", {"enum": [outcome.value for outcome in Outcome]}
            ),
        },
        stands_in_for=described_schema("The primary in whose place it was asked.", TEXT),
        version=described_schema("What it holds: equal tags are equal versions.", TEXT),
        reason=described_schema("Why it failed.", TEXT),
        asked_ms=described_schema("When it was asked.", NUMBER),
        ms=_MS,
    )
    return described_schema(description, array_schema(of_a_node))


_ACCOUNT: Final = object_schema(
    "The course of one read or write.",
    {"coordinator": NODE, "replicas": _asked_nodes_schema("Who was asked, in that order.")},
    version=described_schema("What was answered or stored: equal tags are equal versions.", TEXT),
    met_ms=described_schema(
        "When the quorum was met; without `trace` the answer would have gone out.", NUMBER
    ),
    took_ms=_MS,
    repairs=_asked_nodes_schema("Primaries that lacked something, and were sent it."),
    hints=_asked_nodes_schema("Hints that the coordinator keeps itself."),
    forwarded_by=described_schema(
        "The node that had the request, if another coordinated it.", TEXT
    ),
    hop_ms=described_schema("Milliseconds that forwarding took.", NUMBER),
    term=described_schema("That of the coordinator of an ordered write.", NUMBER),
)

SCHEMAS: Final[Mapping[str, Json]] = {
    "SiblingTags": described_schema(
        "The tag of each sibling, for `?vtag=`, one a line after `Siblings:`.",
        {"type": "string", "pattern": "^Siblings:\n([0-9A-Za-z]+\n)*$"},
    ),
    "Siblings": described_schema("One part for each sibling, with headers of its own.", TEXT),
    "Receipt": object_schema(
        "What each replica answered; a delete without a context has a read and a write.",
        {},
        read=_ACCOUNT,
        write=_ACCOUNT,
        stragglers=described_schema(
            "Nodes that the request stopped waiting for.", array_schema(NODE)
        ),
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
                        "primary": described_schema("Not a stand-in.", FLAG),
                    },
                )
            )
        },
    ),
}
