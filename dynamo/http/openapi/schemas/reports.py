"""Schemas of the reports about the whole cluster, made from their classes. Pure."""

import inspect
import re
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from dynamo.core.reports.history import History
from dynamo.core.reports.key_copies import KeyCopies
from dynamo.core.reports.partitions import Comparison, Partitions
from dynamo.core.reports.traffic import Traffic
from dynamo.core.reports.verdict import Health
from dynamo.http.openapi.parts import FLAG, Json, named, of, or_null, record, table

_ATTRIBUTE: Final = re.compile(r"^ {4}(\w+): (.+(?:\n {8}.+)*)", re.MULTILINE)


def _described(schema: dict[str, Any]) -> Json:
    """Move each of the `Attributes` of a class's docstring to its property."""
    summary, _, attributes = inspect.cleandoc(schema["description"]).partition("\n\nAttributes:")
    for name, said in _ATTRIBUTE.findall(attributes):
        schema["properties"][name]["description"] = " ".join((said[0].upper() + said[1:]).split())
    return of(summary, schema)


_OF_CLASSES: Final = msgspec.json.schema_components(
    [Health, History, Traffic, Partitions, Comparison, KeyCopies],
    ref_template="#/components/schemas/{name}",
)[1]

SCHEMAS: Final[Mapping[str, Json]] = {
    **{name: _described(schema) for name, schema in _OF_CLASSES.items()},
    **{
        f"Each{name}": table(or_null(named(name)), "Node to its answer; null if it gave none.")
        for name in ("Stats", "Hints", "Tombstones")
    },
    "Rights": record(
        "What the caller may do.",
        {
            "authentication": of("Nobody is identified.", {"const": "none"}),
            "may_read": FLAG,
            "may_write": of("Data, settings of buckets, and the members.", FLAG),
        },
    ),
}
