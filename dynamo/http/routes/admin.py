"""Routes for operators: reports about the node, the cluster and single keys; changes."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from dynamo.api.admin import FRESH_S, AdminReports
from dynamo.core.users.permissions import Permission
from dynamo.http.openapi.answers import (
    OF_OBJECT,
    TEXT_BODY,
    WHEN_WRITING,
    WITH_BODY,
    Answers,
    empty_response,
    json_content,
    json_response,
    response_object,
    response_ref,
)
from dynamo.http.openapi.parameters import ANY_OBJECT, READING
from dynamo.http.openapi.parts import Json
from dynamo.http.resources.admin import key_report_handler, report_handler
from dynamo.http.routes.route import HttpRoute, report_responses

_CLUSTER_REPORTS: Final = {
    "health": ("Health", "Read the verdict on the cluster, and the state of each node"),
    "history": ("History", "Read requests and latencies of the last half hour"),
    "traffic": ("Traffic", "Read the hot keys, and the last slow and failed requests"),
    "partitions": ("Partitions", "Read the replicas and stand-ins of each partition"),
    "moves": ("MoveStatus", "Poll how far the current move is"),
    "comparison": ("Comparison", "Read how many partitions have equal replicas"),
    "each/stats": ("EachStats", "Read the metrics of all nodes"),
    "each/gossip": ("EachGossip", "Read what all nodes have heard"),
    "each/hints": ("EachHints", "Read the hints of all nodes"),
    "each/tombstones": ("EachTombstones", "Read the deleted keys that all nodes keep"),
}

_KEYS: Final = {
    "": "{bucket}/{key}",
    "Typed": "{bucket_type}/{bucket}/{key}",
    "WholePath": "buckets/{bucket}/keys/{key}",
    "TypedWholePath": "types/{bucket_type}/buckets/{bucket}/keys/{key}",
}
"""The four ways to name a key in a path, each under the suffix of its OpenAPI operation ids."""

_HINTS_WAITED: Final[Answers] = {
    **WHEN_WRITING,
    "200": json_response("All of them are gone.", "HintsWaited"),
    "503": response_object(
        "Some hints are left, or the node cannot answer now.",
        {**json_content("HintsWaited"), **TEXT_BODY},
        ("Retry-After", "X-Dynamo-Acks", "X-Dynamo-Definite", "Vary"),
    ),
}

_CLOCKS_RESPONSES: Final[Answers] = {
    **report_responses("KeyClocks"),
    "200": response_object("What the read saw.", json_content("KeyClocks"), ("Vary", *OF_OBJECT)),
    "400": response_ref("BadRead"),
    "409": response_ref("LevelTooLow"),
}


def routes() -> Iterator[HttpRoute]:
    """The routes."""
    yield from _report_routes()
    yield from map(_cluster_report_route, _CLUSTER_REPORTS)
    for form, key in _KEYS.items():
        yield from _key_report_routes(form, key)
    yield from _cluster_change_routes()


def _report_routes() -> Iterator[HttpRoute]:
    def own(
        path: str, schema: str, description: str, make: Callable[[AdminReports], object]
    ) -> HttpRoute:
        return HttpRoute(
            "GET",
            f"/admin/{path}",
            lambda on: report_handler(partial(make, on.reports)),
            f"read{schema.removesuffix('Table')}",
            description,
            report_responses(schema),
            needs=_required_permissions(path),
            before_join=path != "placement",
        )

    yield own("members", "Members", "Read the members of the cluster.", AdminReports.members)
    yield own("gossip", "Gossip", "Read what the asked node has heard.", lambda of: of.gossip())
    yield own("ring", "RingTable", "Read the owner of each partition.", AdminReports.ring)
    yield own(
        "placement", "Placement", "Read who serves which keys.", AdminReports.client_routing_table
    )
    yield own("hints", "Hints", "Read the hints of the asked node.", lambda of: of.hints())
    yield own(
        "tombstones",
        "Tombstones",
        "Read which deleted keys are kept, and why.",
        lambda of: of.tombstones(),
    )
    yield HttpRoute(
        "POST",
        "/admin/hints/wait",
        lambda on: on.admin.wait_for_hints,
        "waitForHints",
        "Wait until all current hints are delivered, superseded or expired.",
        _HINTS_WAITED,
        ("timeout_s",),
        needs=(Permission.OBSERVE,),
        before_join=True,
    )
    yield HttpRoute(
        "GET",
        "/admin/divergence",
        lambda on: on.admin.divergence,
        "readDivergence",
        "Compare the replicas of all partitions.",
        report_responses("Divergence"),
        ("keys_max", "timeout"),
        needs=_required_permissions("divergence"),
    )
    yield HttpRoute(
        "GET",
        "/admin/hidden-writes",
        lambda on: on.admin.hidden_writes,
        "pollHiddenWrites",
        "Read which buckets without siblings have hidden concurrent writes; callers share an answer"
        f" for up to {FRESH_S['hidden-writes']:g} s.",
        report_responses("HiddenWrites"),
        needs=(Permission.OBSERVE,),
    )


def _required_permissions(report: str) -> tuple[Permission, ...]:
    if report == "placement":  # needs only a login, since clients read it to route requests
        return ()
    names_keys = report in ("traffic", "divergence", "tombstones", "each/tombstones")
    return (Permission.OBSERVE, Permission.LIST_KEYS) if names_keys else (Permission.OBSERVE,)


def _cluster_report_route(name: str) -> HttpRoute:
    schema, description = _CLUSTER_REPORTS[name]
    if name in FRESH_S:
        description += f"; callers share an answer for up to {FRESH_S[name]:g} s"
    return HttpRoute(
        "GET",
        f"/admin/{name}",
        lambda on: report_handler(on.reports.cluster_reports[name]),
        f"poll{schema}",
        f"{description}.",
        report_responses(schema),
        needs=_required_permissions(name),
    )


def _key_report_routes(form: str, key: str) -> Iterator[HttpRoute]:
    unknown = {"404": response_ref("UnknownType")}
    yield HttpRoute(
        "GET",
        f"/admin/locate/{key}",
        lambda on: key_report_handler(on.reports.locate_key),
        f"locate{form}",
        "Read where a key lives: partition, primaries, stand-ins.",
        {**report_responses("Place"), **unknown},
        needs=(Permission.GET_PREFLIST,),
        before_join=True,
    )
    yield HttpRoute(
        "GET",
        f"/admin/local/{key}",
        lambda on: key_report_handler(on.reports.local_copy_report),
        f"readLocal{form}",
        "Read the asked node's own copy of a key, and its hints for it.",
        report_responses("Held"),
        needs=(Permission.OBSERVE, Permission.GET),
        before_join=True,
    )
    yield HttpRoute(
        "GET",
        f"/admin/copies/{key}",
        lambda on: key_report_handler(on.reports.key_copies_report),
        f"readCopies{form}",
        "Read all copies of a key side by side, and their merge; nothing is repaired.",
        {**report_responses("KeyCopies"), **unknown},
        needs=(Permission.OBSERVE, Permission.GET),
    )
    yield HttpRoute(
        "GET",
        f"/admin/clocks/{key}",
        lambda on: partial(on.objects.run_handler, on.admin.read_key_clocks, takes_ttl=False),
        f"readClocks{form}",
        "Read a key with its dots and vector clock, by the names of nodes.",
        {**_CLOCKS_RESPONSES, **unknown},
        (*READING, *ANY_OBJECT),
        needs=(Permission.GET,),
    )


def _cluster_change_routes() -> Iterator[HttpRoute]:
    yield HttpRoute(
        "DELETE",
        "/admin/members/{node}",
        lambda on: on.admin.remove_node,
        "removeMember",
        "Remove a node from the cluster for good; others take over its partitions.",
        {**WHEN_WRITING, "204": empty_response("It is removed.")},
        ("force",),
        needs=(Permission.OPERATE,),
    )
    yield HttpRoute(
        "GET",
        "/admin/cluster",
        lambda on: on.cluster.status,
        "readCluster",
        "Read how far the current move is.",
        report_responses("MoveStatus"),
        needs=(Permission.OBSERVE,),
    )
    yield HttpRoute(
        "POST",
        "/admin/cluster/plans",
        lambda on: on.cluster.plan,
        "planChanges",
        "Plan changes of the members; nothing happens yet. Refused if they would cost data.",
        {**WITH_BODY, "200": json_response("What the changes would do.", "Preview")},
        needs=(Permission.OPERATE,),
        body=_request_body("Changes"),
    )
    yield HttpRoute(
        "POST",
        "/admin/cluster/commit",
        lambda on: on.cluster.commit,
        "commitPlan",
        "Begin a plan; refused if the members have changed since.",
        {**WITH_BODY, "200": json_response("The plan has begun.", "Preview")},
        needs=(Permission.OPERATE,),
        body=_request_body("Commit"),
    )
    yield HttpRoute(
        "POST",
        "/admin/cluster/abort",
        lambda on: on.cluster.abort,
        "abortMove",
        "Give up the current move; partitions that have moved stay where they are.",
        {**WHEN_WRITING, "200": json_response("The cluster afterwards.", "MoveStatus")},
        needs=(Permission.OPERATE,),
    )
    yield HttpRoute(
        "GET",
        "/admin/cluster/upgrade",
        lambda on: on.cluster.check_upgrade,
        "checkUpgrade",
        "Read the level of the cluster, and which nodes keep it from a higher one.",
        report_responses("UpgradeStatus"),
        needs=(Permission.OBSERVE,),
    )
    yield HttpRoute(
        "POST",
        "/admin/cluster/upgrade",
        lambda on: on.cluster.upgrade,
        "upgradeCluster",
        "Raise the level of the cluster; older versions cannot run afterwards.",
        {
            **WHEN_WRITING,
            "200": json_response("The cluster has the highest level.", "UpgradeStatus"),
            "409": response_object(
                "A node is down or too old.", TEXT_BODY, ("X-Dynamo-Acks", "X-Dynamo-Definite")
            ),
        },
        needs=(Permission.OPERATE,),
    )


def _request_body(schema: str) -> Json:
    return {"required": True, "content": json_content(schema)}
