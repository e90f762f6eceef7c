"""JSON Schemas of reports and of admin requests, generated from their structs. Pure."""

import inspect
import re
from collections.abc import Mapping
from typing import Any, Final

from dynamo.core.cluster.levels import UpgradeStatus
from dynamo.core.cluster.routing_table import RoutingTable
from dynamo.core.rebalancing.changes import CommitPlanRequest, MembershipChanges
from dynamo.core.rebalancing.report import MoveStatus, PlanPreview
from dynamo.core.regions.changes import CardRequest, RegionStateChange, ShareRequest, WaitRequest
from dynamo.core.regions.channels import ChannelSharing
from dynamo.core.regions.region_config import Card
from dynamo.core.reports.bucket_sizes import BucketSizes
from dynamo.core.reports.bucket_types import TypeActivated, TypeList, TypeStatus
from dynamo.core.reports.divergence import ComparisonCounts, Divergence
from dynamo.core.reports.gossip import GossipReport
from dynamo.core.reports.hidden_writes import HiddenWrites
from dynamo.core.reports.history import History
from dynamo.core.reports.key_clocks import KeyClocks
from dynamo.core.reports.key_copies import KeyCopies
from dynamo.core.reports.local_copies import HandoffWaitResult, Hints, LocalCopyReport
from dynamo.core.reports.members import CallerRights, KeyLocation, MemberList, RingTable
from dynamo.core.reports.partitions import Partitions
from dynamo.core.reports.regions import Regions
from dynamo.core.reports.tombstones import Tombstones
from dynamo.core.reports.traffic import Traffic
from dynamo.core.reports.verdict import Health
from dynamo.core.users.changes import UserChange, UserChanged, UserInfo, UserList
from dynamo.http.openapi.parts import Json, map_schema, nullable_schema, schema_ref, struct_schemas

_REQUESTS: Final = (
    MembershipChanges,
    CommitPlanRequest,
    UserChange,
    CardRequest,
    Card,
    RegionStateChange,
    ShareRequest,
    ChannelSharing,
    WaitRequest,
)
_REPORTS: Final = (
    *(MemberList, RingTable, RoutingTable, KeyLocation, Partitions, CallerRights, GossipReport),
    *(
        LocalCopyReport,
        Hints,
        HandoffWaitResult,
        Tombstones,
        KeyCopies,
        KeyClocks,
        Divergence,
        ComparisonCounts,
    ),
    *(TypeList, TypeStatus, TypeActivated, UserInfo, UserList, UserChanged, BucketSizes),
    *(Health, HiddenWrites, History, Traffic, MoveStatus, PlanPreview, UpgradeStatus, Regions),
)

# Generated clients have a type for each schema, so a schema keeps its name if its class is renamed.
_PUBLISHED_NAMES: Final = {
    "CallerRights": "Rights",
    "CardRequest": "Naming",
    "CommitPlanRequest": "Commit",
    "ComparisonCounts": "Comparison",
    "EventCounts": "Counts",
    "GossipReport": "Gossip",
    "HandoffWaitResult": "HintsWaited",
    "IntervalStats": "Step",
    "KeyLocation": "Place",
    "LocalCopyReport": "Held",
    "LocalHealthReport": "Vitals",
    "MemberList": "Members",
    "MembershipChanges": "Changes",
    "MoveBlocker": "Wait",
    "MoveSummary": "Moving",
    "PeerStatusReport": "Belief",
    "PlanPreview": "Preview",
    "PreferenceListNode": "Holder",
    "RegionStateChange": "Turn",
    "Severity": "Tone",
    "ShareRequest": "Sharing",
    "WaitRequest": "Awaited",
}

_ATTRIBUTE: Final = re.compile(r"^ {4}(\w+): (.+(?:\n {8}.+)*)", re.MULTILINE)


def schemas() -> Mapping[str, Json]:
    """The schemas by name."""
    # All fields are marked as required, since a node always sends them. The structs have defaults
    # for convenience, and to decode the reports of the previous release.
    reports = {
        name: {**schema, "required": list(schema["properties"]), "additionalProperties": False}
        if "properties" in schema
        else schema
        for name, schema in _schemas_of_structs(_REPORTS).items()
    }
    reports["TypeStatus"]["properties"]["props"] = schema_ref("Properties")
    each = {
        f"Each{name}": map_schema(
            nullable_schema(schema_ref(name)),
            "The report of each node, or null if the node did not respond.",
        )
        for name in ("Stats", "Hints", "Tombstones", "Gossip")
    }
    return {
        **reports,
        **_schemas_of_structs(_REQUESTS),
        **each,
        # A plain reference would make code generators emit the same class twice.
        "Placement": {"allOf": [schema_ref("RoutingTable"), {"type": "object"}]},
    }


def _schemas_of_structs(structs: tuple[type, ...]) -> dict[str, dict[str, Any]]:
    made = struct_schemas(structs)
    _publish_names(made)
    return {
        _PUBLISHED_NAMES.get(name, name): _with_field_descriptions(schema)
        for name, schema in made.items()
    }


def _publish_names(part: object) -> None:
    """Replace class names by `_PUBLISHED_NAMES` in all titles and references."""
    if isinstance(part, dict):
        for field in "title", "$ref":
            if isinstance(text := part.get(field), str):
                path, slash, name = text.rpartition("/")
                part[field] = path + slash + _PUBLISHED_NAMES.get(name, name)
        part = list(part.values())
    if isinstance(part, list):
        for inner in part:
            _publish_names(inner)


def _with_field_descriptions(schema: dict[str, Any]) -> dict[str, Any]:
    """Move each of the `Attributes` of a class's docstring to its property."""
    if "description" not in schema:  # `python -OO` drops docstrings
        return schema
    summary, _, attributes = inspect.cleandoc(schema["description"]).partition("\n\nAttributes:")
    for name, description in _ATTRIBUTE.findall(attributes):
        schema["properties"][name]["description"] = " ".join(
            (description[0].upper() + description[1:]).split()
        )
    return {**schema, "description": summary}
