"""The OpenAPI document that `/openapi.json` serves. Pure."""

from collections.abc import Mapping
from functools import cache
from typing import Final

import msgspec

from dynamo.http.openapi.answers import HEADERS, RESPONSES
from dynamo.http.openapi.parameters import PARAMETERS
from dynamo.http.openapi.parts import Json
from dynamo.http.openapi.schemas import (
    bulk,
    datatypes,
    lists,
    objects,
    properties,
    reports,
    server,
    texts,
)
from dynamo.http.routes.route import TAGS
from dynamo.http.routes.table import ROUTES

_ABOUT = """\
A leaderless key-value store after Amazon's Dynamo, with the HTTP interface of Riak KV.

Any node takes any request. `Accept` chooses between forms of an answer, `Accept-Encoding: gzip` is
honoured, and an unknown query parameter is ignored and named in `X-Dynamo-Warning`.
Pages of the origins in the setting `http_origins` may use `/buckets`, `/types` and `/riak` (CORS).
A method that a path does not have is answered
`405` with `Allow`, a path that does not exist `404`, a method that HTTP does not have `501`.
Names in paths are bytes: each part is percent-decoded by itself, and `+` is a blank.
Before its path is looked at, a request may be answered `400`, if it is none; `411`, if it is of
HTTP/1.0 and its content has no length; `431`, if its head is too large; `503`, if too much is at
work or held. The connection ends with a `400`, `411` or `431`.
Where logins are required, `x-permissions` names the grants that an operation needs.
Answers with values carry `X-Riak-Meta-...` and `X-Riak-Index-...` as they were stored.
"""


_SCHEMAS: Final[Mapping[str, Json]] = {
    **texts.SCHEMAS,
    **objects.SCHEMAS,
    **bulk.SCHEMAS,
    **datatypes.SCHEMAS,
    **lists.SCHEMAS,
    **properties.SCHEMAS,
    **server.SCHEMAS,
}


def openapi_document(version: str) -> Json:
    """The OpenAPI document, for this version of the program."""
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "dynamo",
            "version": version,
            "summary": "Riak KV's HTTP API, and what is beyond it.",
            "description": _ABOUT,
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/", "description": "The node that was asked."}],
        "tags": [{"name": name, "description": description} for name, description in TAGS.items()],
        "paths": _paths(),
        "security": [{}, {"basic": []}],
        "components": {
            "securitySchemes": {"basic": {"type": "http", "scheme": "basic"}},
            "schemas": {**_SCHEMAS, **reports.schemas()},
            "parameters": PARAMETERS,
            "headers": HEADERS,
            "responses": RESPONSES,
        },
    }


def _paths() -> dict[str, dict[str, Json]]:
    paths: dict[str, dict[str, Json]] = {}
    for route in ROUTES:
        for method in route.methods:
            paths.setdefault(route.path, {})[method.lower()] = route.openapi_operation(method)
    return paths


@cache
def openapi_document_bytes(version: str) -> bytes:
    """The OpenAPI document as JSON, built on first use."""
    return msgspec.json.encode(openapi_document(version))
