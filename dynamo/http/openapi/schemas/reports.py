"""Schemas of reports and of changes of the members, made from their structs. Pure."""

import inspect
import re
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from dynamo.core.cluster.levels import UpgradeStatus
from dynamo.core.cluster.routing_table import RoutingTable
from dynamo.core.rebalancing.changes import Changes, Commit
from dynamo.core.rebalancing.report import MoveStatus, Preview
from dynamo.core.regions.changes import Awaited, Naming, Sharing, Turn
from dynamo.core.regions.channels import ChannelSharing
from dynamo.core.regions.region_config import Card
from dynamo.core.reports.bucket_types import TypeActivated, TypeList, TypeStatus
from dynamo.core.reports.divergence import Comparison, Divergence
from dynamo.core.reports.gossip import Gossip
from dynamo.core.reports.hidden_writes import HiddenWrites
from dynamo.core.reports.history import History
from dynamo.core.reports.key_clocks import KeyClocks
from dynamo.core.reports.key_copies import KeyCopies
from dynamo.core.reports.local_copies import Held, Hints, HintsWaited
from dynamo.core.reports.members import MemberList, Place, Rights, RingTable
from dynamo.core.reports.partitions import Partitions
from dynamo.core.reports.regions import Regions
from dynamo.core.reports.tombstones import Tombstones
from dynamo.core.reports.traffic import Traffic
from dynamo.core.reports.verdict import Health
from dynamo.core.users.changes import UserChange, UserChanged, UserInfo, UserList
from dynamo.http.openapi.parts import Json, map_of, or_null, schema_ref

_REQUESTS: Final = (
    Changes,
    Commit,
    UserChange,
    Naming,
    Card,
    Turn,
    Sharing,
    ChannelSharing,
    Awaited,
)
_REPORTS: Final = (
    *(MemberList, RingTable, RoutingTable, Place, Partitions, Rights, Gossip),
    *(Held, Hints, HintsWaited, Tombstones, KeyCopies, KeyClocks, Divergence, Comparison),
    *(TypeList, TypeStatus, TypeActivated, UserInfo, UserList, UserChanged),
    *(Health, HiddenWrites, History, Traffic, MoveStatus, Preview, UpgradeStatus, Regions),
)

_ATTRIBUTE: Final = re.compile(r"^ {4}(\w+): (.+(?:\n {8}.+)*)", re.MULTILINE)


def schemas() -> Mapping[str, Json]:
    """The schemas by name."""
    # All fields are marked as required, since a node always sends them. The structs have defaults
    # only to decode the reports of older nodes.
    reports = {
        name: {**schema, "required": [*schema["properties"]], "additionalProperties": False}
        if "properties" in schema
        else schema
        for name, schema in _schemas_of_structs(_REPORTS).items()
    }
    reports["TypeStatus"]["properties"]["props"] = schema_ref("Properties")
    # The struct `MemberList` is published under its earlier name, `Members`.
    reports["Members"] = {**reports.pop("MemberList"), "title": "Members"}
    each = {
        f"Each{name}": map_of(
            or_null(schema_ref(name)), "Node to its answer; null if it gave none."
        )
        for name in ("Stats", "Hints", "Tombstones", "Gossip")
    }
    return {
        **reports,
        **_schemas_of_structs(_REQUESTS),
        **each,
        "Placement": schema_ref("RoutingTable"),
    }


def _schemas_of_structs(structs: tuple[type, ...]) -> dict[str, dict[str, Any]]:
    made = msgspec.json.schema_components(structs, ref_template="#/components/schemas/{name}")[1]
    return {name: _with_field_descriptions(schema) for name, schema in made.items()}


def _with_field_descriptions(schema: dict[str, Any]) -> dict[str, Any]:
    """Move each of the `Attributes` of a class's docstring to its property."""
    if "description" not in schema:  # `python -OO` drops docstrings
        return schema
    summary, _, attributes = inspect.cleandoc(schema["description"]).partition("\n\nAttributes:")
    for name, said in _ATTRIBUTE.findall(attributes):
        schema["properties"][name]["description"] = " ".join((said[0].upper() + said[1:]).split())
    return {**schema, "description": summary}
