"""Operations that change the members. Pure."""

from collections.abc import Iterator

from dynamo.http.openapi.answers import WHEN_WRITING, WITH_BODY, in_json
from dynamo.http.openapi.operations.operation import ADMIN, Operations, operation, report
from dynamo.http.openapi.parts import Json, named


def paths() -> Iterator[tuple[str, Operations]]:
    """The paths, with what can be done there."""
    yield "/admin/cluster", report("readCluster", "Read how far the current move is.", "MoveStatus")
    plan = operation(
        ADMIN,
        "planChanges",
        "Plan changes of the members; nothing happens yet. Refused if they would cost data.",
        {**WITH_BODY, "200": in_json("What the changes would do.", "Preview")},
        body=_body("Changes"),
    )
    yield "/admin/cluster/plans", {"post": plan}
    commit = operation(
        ADMIN,
        "commitPlan",
        "Begin a plan; refused if the members have changed since.",
        {**WITH_BODY, "200": in_json("The plan has begun.", "Preview")},
        body=_body("Commit"),
    )
    yield "/admin/cluster/commit", {"post": commit}
    abort = operation(
        ADMIN,
        "abortMove",
        "Give up the current move; partitions that have moved stay where they are.",
        {**WHEN_WRITING, "200": in_json("The cluster afterwards.", "MoveStatus")},
    )
    yield "/admin/cluster/abort", {"post": abort}


def _body(schema: str) -> Json:
    return {"required": True, "content": {"application/json": {"schema": named(schema)}}}
