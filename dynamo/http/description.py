"""The OpenAPI document that `/openapi.json` serves. Pure."""

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Final

import msgspec

from dynamo.api.api import ApiFeature
from dynamo.core.support.error_codes import ErrorCode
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
from dynamo.http.routes.table import HttpFeature, routes_with

_ABOUT = """\
A leaderless key-value store based on Amazon's Dynamo. Its HTTP API is compatible with Riak KV, and
any node can handle any request.

* Each path segment is percent-decoded separately into bytes. A `+` must be written as `%2B`.
* `Accept` selects the response format, and `Accept-Encoding: gzip` enables compression.
* Responses that contain a value include its `X-Riak-Meta-...` and `X-Riak-Index-...` headers.
* Input that would have no effect is rejected with `400`, or reported in `X-Dynamo-Warning` if it is
  harmless.
* Any write accepts `X-Dynamo-Deadline`, the Unix time in milliseconds after which it must not
  start. The response then reports the cluster time in `X-Dynamo-Clock`.
* If authentication is enabled, an operation requires the grants listed in its `x-permissions`.
* Web pages from the origins in the `http_origins` setting can use `/buckets`, `/types` and `/riak`
  (CORS).
* An unknown path returns `404`. A method that the path does not support returns `405` with an
  `Allow` header, and an unknown method returns `501`.
* Any request can fail before it is routed: with `400` if it is malformed, `411` if it is an
  HTTP/1.0 request with a body of unknown length, `431` if its headers are too large, or `503` if
  the node is overloaded. The node closes the connection after such a `400`, `411` or `431`.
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


def openapi_document(version: str, features: Sequence[type[ApiFeature]]) -> Json:
    """The OpenAPI document, for this version of the program with these features."""
    schemas = dict(_SCHEMAS)
    for feature in features:
        if issubclass(feature, HttpFeature):
            schemas |= feature.schemas
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "dynamo",
            "version": version,
            "summary": "A key-value store with a Riak-compatible HTTP API.",
            "description": _ABOUT,
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/", "description": "The node that served this document."}],
        "tags": [{"name": name, "description": description} for name, description in TAGS.items()],
        "paths": _paths(features),
        "x-error-codes": {
            code.value: {"status": code.status, "description": code.description}
            for code in ErrorCode
        },
        "security": [{}, {"basic": []}],
        "components": {
            "securitySchemes": {"basic": {"type": "http", "scheme": "basic"}},
            "schemas": {**schemas, **reports.schemas()},
            "parameters": PARAMETERS,
            "headers": HEADERS,
            "responses": RESPONSES,
        },
    }


def _paths(features: Sequence[type[ApiFeature]]) -> dict[str, dict[str, Json]]:
    paths: dict[str, dict[str, Json]] = {}
    for route in routes_with(features):
        for method in route.methods:
            paths.setdefault(route.path, {})[method.lower()] = route.openapi_operation(method)
    return paths


@cache
def openapi_document_bytes(version: str, features: tuple[type[ApiFeature], ...]) -> bytes:
    """The OpenAPI document as JSON, built on first use."""
    return msgspec.json.encode(openapi_document(version, features))
