"""Operations for operators: the cluster, hints, and single keys. Pure."""

from collections.abc import Iterator
from typing import Final

from dynamo.http.openapi.answers import (
    TEXT_BODY,
    WHEN_WRITING,
    answer,
    done,
    in_json,
    json_of,
    shared,
)
from dynamo.http.openapi.operations.operation import (
    ADMIN,
    PLAIN,
    TYPED,
    Operations,
    names,
    operation,
    report,
)
from dynamo.http.openapi.parts import Json


def paths() -> Iterator[tuple[str, Operations]]:
    """The paths, with what can be done there."""
    yield "/admin/members", report("readMembers", "Read the members of the cluster.", "Members")
    yield "/admin/members/{node}", {"delete": _remove_member()}
    yield "/admin/ring", report("readRing", "Read the owner of each partition.", "RingTable")
    yield "/admin/placement", report("readPlacement", "Read who serves which keys.", "Placement")
    yield "/admin/hints", report("readHints", "Read the hints of the asked node.", "Hints")
    yield "/admin/hints/wait", {"post": _wait_for_hints()}
    yield (
        "/admin/divergence",
        report(
            "readDivergence",
            "Compare the replicas of all partitions.",
            "Divergence",
            "keys_max",
            "timeout",
        ),
    )
    yield (
        "/admin/tombstones",
        report("readTombstones", "Read which deleted keys are kept, and why.", "Tombstones"),
    )
    for style, form, key in _KEYS:
        yield f"/admin/locate/{key}", _locate(style, form)
        yield f"/admin/local/{key}", _held(style, form)
        yield f"/admin/copies/{key}", _copies(style, form)


def _remove_member() -> Json:
    return operation(
        ADMIN,
        "removeMember",
        "Remove a node from the cluster for good; others take over its partitions.",
        {**WHEN_WRITING, "204": done("It is removed.")},
        "node",
        "force",
    )


def _wait_for_hints() -> Json:
    return operation(
        ADMIN,
        "waitForHints",
        "Wait until all current hints are delivered, superseded or expired.",
        {
            **WHEN_WRITING,
            "200": in_json("All of them are gone.", "HintsWaited"),
            "503": answer(
                "Some hints are left, or the node cannot answer now.",
                {**json_of("HintsWaited"), **TEXT_BODY},
                ("Retry-After", "X-Dynamo-Acks", "X-Dynamo-Definite", "Vary"),
            ),
        },
        "timeout_s",
    )


_KEYS: Final = (
    (PLAIN, "", "{bucket}/{key}"),
    (TYPED, "", "{bucket_type}/{bucket}/{key}"),
    (PLAIN, "WholePath", "buckets/{bucket}/keys/{key}"),
    (TYPED, "WholePath", "types/{bucket_type}/buckets/{bucket}/keys/{key}"),
)
"""The ways to name a key in a path: style, suffix of the operation's name, and path."""


def _locate(style: str, form: str) -> Operations:
    return report(
        f"locate{style}{form}",
        "Read where a key lives: partition, primaries, stand-ins.",
        "Place",
        *names(style, "bucket", "key"),
        unknown=shared("UnknownType"),
    )


def _copies(style: str, form: str) -> Operations:
    return report(
        f"readCopies{style}{form}",
        "Read all copies of a key side by side, and their merge; nothing is repaired.",
        "KeyCopies",
        *names(style, "bucket", "key"),
        unknown=shared("UnknownType"),
    )


def _held(style: str, form: str) -> Operations:
    return report(
        f"readLocal{style}{form}",
        "Read the asked node's own copy of a key, and its hints for it.",
        "Held",
        *names(style, "bucket", "key"),
    )
