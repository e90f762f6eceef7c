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

_MS: Final = described_schema("The elapsed time in milliseconds.", NUMBER)


def _asked_nodes_schema(description: str) -> Json:
    """The schema of a receipt's list of the nodes that were asked."""
    of_a_node = object_schema(
        "A node that was contacted.",
        {
            "node": NODE,
            "answer": described_schema(
                "The outcome on this node.", {"enum": [outcome.value for outcome in Outcome]}
            ),
        },
        stands_in_for=described_schema("The primary that this node stood in for.", TEXT),
        version=described_schema(
            "An identifier of the version on this node. Identical versions have the same"
            " identifier.",
            TEXT,
        ),
        reason=described_schema("The reason for the failure.", TEXT),
        asked_ms=described_schema(
            "When the node was contacted, in milliseconds since the start of the request.", NUMBER
        ),
        ms=_MS,
    )
    return described_schema(description, array_schema(of_a_node))


_ACCOUNT: Final = object_schema(
    "The trace of one read or write.",
    {"coordinator": NODE, "replicas": _asked_nodes_schema("The contacted nodes, in order.")},
    version=described_schema("An identifier of the version that was read or stored.", TEXT),
    met_ms=described_schema(
        "The time until the quorum was met, which is when an untraced request would have returned.",
        NUMBER,
    ),
    took_ms=_MS,
    repairs=_asked_nodes_schema("The stale primaries that received a read repair."),
    hints=_asked_nodes_schema("The hints that the coordinator stored locally."),
    forwarded_by=described_schema(
        "The node that received the request, if it was forwarded to the coordinator.", TEXT
    ),
    hop_ms=described_schema("The latency added by forwarding, in milliseconds.", NUMBER),
    term=described_schema("The coordinator's term, for an ordered write.", NUMBER),
)

SCHEMAS: Final[Mapping[str, Json]] = {
    "SiblingTags": described_schema(
        "The line `Siblings:`, followed by one line with the `vtag` of each sibling.",
        {"type": "string", "pattern": "^Siblings:\n([0-9A-Za-z]+\n)*$"},
    ),
    "Siblings": described_schema(
        "A multipart body with one part per sibling, each with its own headers.", TEXT
    ),
    "Receipt": object_schema(
        "A request trace. A delete without a context includes both a read and a write.",
        {},
        read=_ACCOUNT,
        write=_ACCOUNT,
        stragglers=described_schema(
            "The nodes that the request stopped waiting for.", array_schema(NODE)
        ),
    ),
    "PreferenceList": object_schema(
        "The nodes that currently serve a key.",
        {
            "preflist": array_schema(
                object_schema(
                    "One replica.",
                    {
                        "partition": WHOLE,
                        "node": NODE,
                        "primary": described_schema(
                            "Whether the node is a primary rather than a stand-in.", FLAG
                        ),
                    },
                )
            )
        },
    ),
}
