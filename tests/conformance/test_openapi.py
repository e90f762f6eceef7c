"""The OpenAPI document is valid and matches the server."""

import json
from collections.abc import Iterator, Mapping
from typing import Any, cast

import pytest
import schemathesis
from hypothesis import given
from hypothesis import strategies as st
from jsonschema_rs import validator_for

from dynamo.core.buckets.property_rules import DEFAULTS, coerce_properties, known_property_names
from dynamo.http.description import openapi_document
from dynamo.http.openapi.parameters import PARAMETERS
from dynamo.http.parameters import BOOLEAN_PARAMETERS, QUORUM_PARAMETERS
from dynamo.http.paths import PathTable
from dynamo.installed import FEATURES
from tests.support.http_client import serving_client
from tests.support.routes import ROUTES
from tests.unit.http.nodes import running

Json = Mapping[str, object]

DOCUMENT = cast("Json", json.loads(json.dumps(openapi_document("1.2.3", FEATURES))))
PATHS = cast("Mapping[str, Mapping[str, Json]]", DOCUMENT["paths"])
SCHEMAS: Mapping[str, Any] = cast("Mapping[str, Any]", DOCUMENT["components"])["schemas"]
OPERATIONS = [
    (path, method, operation) for path, item in PATHS.items() for method, operation in item.items()
]


def _segments(path: str) -> list[str]:
    return [part for part in path.split("/") if part]


def _is_name(segment: str) -> bool:
    return segment.startswith("{")


def _references(part: object) -> Iterator[str]:
    if isinstance(part, dict):
        for name, value in part.items():
            if name == "$ref":
                yield value
            else:
                yield from _references(value)
    elif isinstance(part, list):
        for value in part:
            yield from _references(value)


# -- complete ------------------------------------------------------------------------------------


@pytest.mark.parametrize("path", PATHS)
async def test_documented_methods_match_handled_methods(
    path: str,
) -> None:
    handled = set()
    async with running() as node, serving_client(node) as client:
        for method in ("get", "head", "put", "post", "delete"):
            response = await client.ask(
                method.upper(), path.replace("{", "").replace("}", ""), body=b"{}"
            )
            if response.status != 405:
                handled.add(method)
    assert set(PATHS[path]) == handled


def test_no_route_shadows_another() -> None:
    assert len({(route.method, route.path) for route in ROUTES}) == len(ROUTES)
    resolve = PathTable({path: path for path in PATHS}).resolve
    for path in PATHS:
        assert resolve(path.replace("{", "Ω"))[0] == path


@pytest.mark.parametrize("name", [*QUORUM_PARAMETERS, *BOOLEAN_PARAMETERS])
def test_object_parameters_are_documented(name: str) -> None:
    described = list(_references(PATHS["/buckets/{bucket}/keys/{key}"]))
    assert f"#/components/parameters/{name}" in described


def test_all_bucket_properties_are_documented() -> None:
    for schema in ("Properties", "PropertyChanges"):
        writable = set(SCHEMAS[schema]["properties"]) - {"name", "conflict_policy", "dw_required"}
        assert writable == known_property_names()


# -- sound ---------------------------------------------------------------------------------------


def test_document_is_valid_openapi() -> None:
    schemathesis.openapi.from_dict(dict(DOCUMENT)).validate()


def test_validator_rejects_invalid_document() -> None:
    broken = json.loads(json.dumps(DOCUMENT))
    broken["paths"]["/ping"]["get"]["responses"]["200"].pop("description")
    with pytest.raises(Exception, match="description"):
        schemathesis.openapi.from_dict(broken).validate()


def test_all_references_resolve_and_all_components_are_used() -> None:
    components = cast("Mapping[str, Json]", DOCUMENT["components"])
    there = {f"#/components/{kind}/{name}" for kind, held in components.items() for name in held}
    schemes = {f"#/components/securitySchemes/{n}" for way in DOCUMENT["security"] for n in way}
    assert {*_references(DOCUMENT), *schemes} == there


def test_schemas_avoid_keywords_that_code_generators_reject() -> None:
    text = json.dumps(DOCUMENT)
    unsupported = ('"prefixItems"', '"items": false', '"schema": {}', '"const": 0')
    assert [fragment for fragment in unsupported if fragment in text] == []


def test_operation_ids_are_unique() -> None:
    names = [operation["operationId"] for _, _, operation in OPERATIONS]
    assert len(set(names)) == len(names)


@pytest.mark.parametrize(("path", "method", "operation"), OPERATIONS)
def test_operations_declare_their_path_parameters(path: str, method: str, operation: Json) -> None:
    references = list(_references(operation.get("parameters", [])))
    named = [PARAMETERS[reference.rpartition("/")[2]] for reference in references]
    in_path = {parameter["name"] for parameter in named if parameter["in"] == "path"}
    assert in_path == {s[1:-1] for s in _segments(path) if _is_name(s)}
    assert len(set(references)) == len(references)


def _described_things(part: object, where: str = "") -> Iterator[tuple[str, str]]:
    if isinstance(part, dict):
        if isinstance(part.get("description"), str):
            yield where, part["description"]
        for name, value in part.items():
            yield from _described_things(value, f"{where}/{name}")
    elif isinstance(part, list):
        for i, value in enumerate(part):
            yield from _described_things(value, f"{where}/{i}")


def test_descriptions_are_sentences() -> None:
    for where, description in _described_things(DOCUMENT):
        assert description.strip().endswith("."), f"{where}: {description}"
        assert description[0].isupper() or description[0] == "`", f"{where}: {description}"


# -- descriptions of properties ------------------------------------------------------------------

_VALUES = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-2, 70),
    st.sampled_from([2**31, 2**31 + 1, 1.5, "x", "one", "quorum", "all", "backend", "TRUE", "no"]),
    st.lists(st.integers(), max_size=2),
)
_CHECKED = sorted(
    name for name in known_property_names() if coerce_properties({name: object()})[1]
)  # what refuses an object refuses something


@given(name=st.sampled_from(_CHECKED), value=_VALUES)
def test_property_validation_and_output_match_schema(name: str, value: object) -> None:
    taken, shown = (
        SCHEMAS[schema]["properties"][name] for schema in ("PropertyChanges", "Properties")
    )
    good, refused = coerce_properties({name: value})
    assert validator_for(taken).is_valid(value) == (not refused)
    if not refused:
        assert validator_for(shown).is_valid(good[name])


def test_schema_defaults_match_code() -> None:
    shown = SCHEMAS["Properties"]["properties"]
    assert {
        name: schema["default"] for name, schema in shown.items() if "default" in schema
    } == DEFAULTS


# -- served --------------------------------------------------------------------------------------


async def test_document_is_served() -> None:
    async with running() as node, serving_client(node) as client:
        response = await client.get("/openapi.json")
        assert (response.status, response.headers["content-type"]) == (200, "application/json")
        served = json.loads(response.body)
        assert served["paths"] == PATHS
        head = await client.ask("HEAD", "/openapi.json")
        assert head.headers["content-length"] == response.headers["content-length"]


async def test_document_is_served_before_node_joins() -> None:
    async with running(joins=False) as node, serving_client(node) as client:
        assert (await client.get("/openapi.json")).status == 200


async def test_document_returns_406_if_json_is_not_accepted() -> None:
    async with running() as node, serving_client(node) as client:
        assert (await client.get("/openapi.json", Accept="image/png")).status == 406
