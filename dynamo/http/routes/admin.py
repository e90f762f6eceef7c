"""Routes for operators: reports about the node, the cluster and single keys; changes."""

from collections.abc import Callable, Iterator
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
from dynamo.http.resources.admin import key_report_handler
from dynamo.http.routes.route import HttpRoute, report_responses

_CLUSTER_REPORTS: Final = {
    "health": ("Health", "Get the health status of the cluster and of each node"),
    "history": ("History", "Get request counts and latencies for the last 30 minutes"),
    "traffic": ("Traffic", "Get the hot keys and the most recent slow and failed requests"),
    "partitions": ("Partitions", "Get the replicas and stand-ins of each partition"),
    "moves": ("MoveStatus", "Poll the progress of the current rebalance"),
    "comparison": ("Comparison", "Get the number of partitions whose replicas are in sync"),
    "each/stats": ("EachStats", "Get the metrics of all nodes"),
    "each/gossip": ("EachGossip", "Get the gossip state of all nodes"),
    "each/hints": ("EachHints", "Get the hints stored on all nodes"),
    "each/tombstones": ("EachTombstones", "Get the tombstones stored on all nodes"),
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
    "200": json_response("No hints remain.", "HintsWaited"),
    "503": response_object(
        "Some hints remain, or the node is unavailable.",
        {**json_content("HintsWaited"), **TEXT_BODY},
        ("Retry-After", "X-Dynamo-Acks", "X-Dynamo-Definite", "Vary"),
    ),
}

_CLOCKS_RESPONSES: Final[Answers] = {
    **report_responses("KeyClocks"),
    "200": response_object(
        "The versions that the read returned.", json_content("KeyClocks"), ("Vary", *OF_OBJECT)
    ),
    "400": response_ref("BadRead"),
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
            lambda on: on.admin.node_report(make),
            f"read{schema.removesuffix('Table')}",
            description,
            report_responses(schema),
            needs=_required_permissions(path),
            before_join=path != "placement",
        )

    yield own("members", "Members", "List the cluster's members.", AdminReports.members)
    yield own("gossip", "Gossip", "Get this node's gossip state.", lambda of: of.gossip())
    yield own("ring", "RingTable", "Get the owner of each partition.", AdminReports.ring)
    yield own(
        "placement",
        "Placement",
        "Get the routing table, which maps partitions to nodes.",
        AdminReports.client_routing_table,
    )
    yield own("hints", "Hints", "Get the hints stored on this node.", lambda of: of.hints())
    yield own(
        "tombstones",
        "Tombstones",
        "Get this node's tombstones and the reasons they are retained.",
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
        "/admin/bucket-sizes",
        lambda on: on.admin.cluster_report("bucket-sizes"),
        "pollBucketSizes",
        "Estimate the keys and bytes of each bucket. The report includes the buckets for which the"
        " caller has `riak_kv.list_buckets` or `riak_kv.list_keys`, and is cached for a few"
        " seconds.",
        report_responses("BucketSizes"),
        needs=(Permission.OBSERVE,),
    )
    yield HttpRoute(
        "GET",
        "/admin/hidden-writes",
        lambda on: on.admin.cluster_report("hidden-writes"),
        "pollHiddenWrites",
        "Report concurrent writes that an explicit `allow_mult=false` has hidden. The report"
        f" is cached for up to {FRESH_S['hidden-writes']:g} s.",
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
        description += f". The report is cached for up to {FRESH_S[name]:g} s"
    return HttpRoute(
        "GET",
        f"/admin/{name}",
        lambda on: on.admin.cluster_report(name),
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
        "Locate a key's partition, primaries and stand-ins.",
        {**report_responses("Place"), **unknown},
        needs=(Permission.GET_PREFLIST,),
        before_join=True,
    )
    yield HttpRoute(
        "GET",
        f"/admin/partitions/{key}",
        lambda on: key_report_handler(on.reports.key_partitions_report),
        f"readKeyPartitions{form}",
        "Get the replicas and stand-ins of each partition in a key's bucket.",
        {**report_responses("Partitions"), **unknown},
        needs=(Permission.OBSERVE,),
    )
    yield HttpRoute(
        "GET",
        f"/admin/local/{key}",
        lambda on: key_report_handler(on.reports.local_copy_report),
        f"readLocal{form}",
        "Get this node's copy of a key and any hints for the key.",
        report_responses("Held"),
        needs=(Permission.OBSERVE, Permission.GET),
        before_join=True,
    )
    yield HttpRoute(
        "GET",
        f"/admin/copies/{key}",
        lambda on: key_report_handler(on.reports.key_copies_report),
        f"readCopies{form}",
        "Compare all copies of a key. The response includes the merged result. No read"
        " repair is performed.",
        {**report_responses("KeyCopies"), **unknown},
        needs=(Permission.OBSERVE, Permission.GET),
    )
    yield HttpRoute(
        "GET",
        f"/admin/clocks/{key}",
        lambda on: on.objects.handler_for(on.admin.read_key_clocks, takes_ttl=False),
        f"readClocks{form}",
        "Get a key's dots and vector clock, labelled with node names.",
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
        "Permanently remove a node from the cluster. Other nodes take over its partitions.",
        {**WHEN_WRITING, "204": empty_response("The node was removed.")},
        ("force",),
        needs=(Permission.OPERATE,),
    )
    yield HttpRoute(
        "GET",
        "/admin/cluster",
        lambda on: on.cluster.status,
        "readCluster",
        "Get the progress of the current rebalance.",
        report_responses("MoveStatus"),
        needs=(Permission.OBSERVE,),
    )
    yield HttpRoute(
        "POST",
        "/admin/cluster/plans",
        lambda on: on.cluster.plan,
        "planChanges",
        "Plan membership changes without applying them. A plan that would lose data is rejected.",
        {**WITH_BODY, "200": json_response("A preview of the changes.", "Preview")},
        needs=(Permission.OPERATE,),
        body=_request_body("Changes"),
    )
    yield HttpRoute(
        "POST",
        "/admin/cluster/commit",
        lambda on: on.cluster.commit,
        "commitPlan",
        "Commit a plan. The request is rejected if the membership has changed since the"
        " plan was made.",
        {
            **WITH_BODY,
            "200": json_response("The plan was committed, and rebalancing has started.", "Preview"),
        },
        needs=(Permission.OPERATE,),
        body=_request_body("Commit"),
    )
    yield HttpRoute(
        "POST",
        "/admin/cluster/abort",
        lambda on: on.cluster.abort,
        "abortMove",
        "Abort the current rebalance. Partitions that were already transferred stay on"
        " their new nodes.",
        {
            **WHEN_WRITING,
            "200": json_response("The rebalance status after the abort.", "MoveStatus"),
        },
        needs=(Permission.OPERATE,),
    )
    yield HttpRoute(
        "GET",
        "/admin/cluster/upgrade",
        lambda on: on.cluster.check_upgrade,
        "checkUpgrade",
        "Get the cluster's feature level and the nodes that block an upgrade.",
        report_responses("UpgradeStatus"),
        needs=(Permission.OBSERVE,),
    )
    yield HttpRoute(
        "POST",
        "/admin/cluster/upgrade",
        lambda on: on.cluster.upgrade,
        "upgradeCluster",
        "Raise the cluster's feature level. Older releases cannot run in the cluster afterwards.",
        {
            **WHEN_WRITING,
            "200": json_response("The cluster is at the highest feature level.", "UpgradeStatus"),
            "409": response_object(
                "A node is down or runs the previous release.",
                TEXT_BODY,
                ("X-Dynamo-Acks", "X-Dynamo-Definite"),
            ),
        },
        needs=(Permission.OPERATE,),
    )


def _request_body(schema: str) -> Json:
    return {"required": True, "content": json_content(schema)}
