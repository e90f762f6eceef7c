"""Schemas of siblings, receipts and preference lists. Pure."""

from collections.abc import Mapping
from typing import Final

from dynamo.core.receipts import ForwardOutcome, HintWaitOutcome, Outcome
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


_AWAITED_HINT: Final = object_schema(
    "A hint that the node requested before it answered a read.",
    {
        "holder": NODE,
        "answer": described_schema(
            "The outcome. After `gave up`, the node's reply may be stale.",
            {"enum": [outcome.value for outcome in HintWaitOutcome]},
        ),
        "waited_ms": described_schema("How long the node waited for this holder.", NUMBER),
    },
)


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
        via=described_schema("The node that relayed the write and returned the reply.", TEXT),
        hedge=described_schema("True if this request was sent because another was slow.", FLAG),
        undelivered=described_schema("True if the request could not be sent to the node.", FLAG),
        awaited_hints=array_schema(_AWAITED_HINT),
    )
    return described_schema(description, array_schema(of_a_node))


_ACCOUNT: Final = object_schema(
    "The trace of one read or write.",
    {"coordinator": NODE, "replicas": _asked_nodes_schema("The contacted nodes, in order.")},
    version=described_schema("An identifier of the version that was read or stored.", TEXT),
    met_ms=described_schema(
        "The time until the quorum was met. An untraced request returns then, or when the value"
        " that it reads arrives.",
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
    began_ms=described_schema(
        "When this read or write began, in milliseconds since the start of the request.", NUMBER
    ),
    needed=described_schema("The number of replies that the quorum required.", NUMBER),
    lost_ms=described_schema(
        "The time until the quorum became impossible or the request timed out.", NUMBER
    ),
    primaries=described_schema("The key's primaries.", array_schema(NODE)),
    skipped=described_schema(
        "The primaries that were not contacted, because they were unreachable or too slow.",
        array_schema(NODE),
    ),
    fetches=_asked_nodes_schema("The nodes that were asked for a value after sending its clock."),
    relays=_asked_nodes_schema("The attempts to reach a slow primary through another node."),
)

_FORWARD: Final = object_schema(
    "One attempt to forward the request to a coordinator.",
    {
        "sender": NODE,
        "node": NODE,
        "answer": described_schema(
            "The outcome. A `bypassed` node did not reply to a probe in time.",
            {"enum": [outcome.value for outcome in ForwardOutcome]},
        ),
    },
    reason=described_schema("The reason for the failure.", TEXT),
    asked_ms=described_schema(
        "When the attempt began, in milliseconds since the start of the request.", NUMBER
    ),
    ms=described_schema(
        "When the attempt ended, in milliseconds since the start of the request.", NUMBER
    ),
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
        forwards=described_schema(
            "The last eight attempts to forward the request.", array_schema(_FORWARD)
        ),
        earlier_reads=described_schema("The last two reads before `read`.", array_schema(_ACCOUNT)),
        earlier_writes=described_schema(
            "The last two writes before `write`.", array_schema(_ACCOUNT)
        ),
        abridged=described_schema("True if details were omitted to shorten the header.", FLAG),
    ),
    "RetrySupport": object_schema(
        "What a client needs to know before the first attempt of a retryable write.",
        {
            "supported": described_schema("Whether the bucket honours idempotency keys.", FLAG),
            "consistent": described_schema("Whether the bucket is consistent.", FLAG),
            "conflict_policy": described_schema("The bucket property of this name.", TEXT),
            "time_ms": described_schema("The cluster time, in Unix milliseconds.", WHOLE),
            "window_ms": described_schema(
                "How far the time in an idempotency key may be from the cluster time.", WHOLE
            ),
        },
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
