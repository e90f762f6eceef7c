"""Routes for data types, and for the counters of Riak 1.4."""

from collections.abc import Iterator
from typing import Final

from dynamo.core.users.permissions import Permission
from dynamo.http.openapi.answers import (
    ALWAYS,
    JSON,
    OF_OBJECT,
    PRIMARIES,
    TEXT_BODY,
    TTL,
    WITH_BODY,
    Answers,
    content_map,
    json_content,
    response_object,
    response_ref,
)
from dynamo.http.openapi.parameters import ANY_OBJECT, EXPIRING, READING, RETRYING, WRITING
from dynamo.http.routes.route import DATATYPES, HttpRoute

_TYPED: Final = "/types/{bucket_type}/buckets/{bucket}/datatypes"
_COUNTER: Final = "/buckets/{bucket}/counters/{key}"

_HEADERS: Final = ("Vary", TTL, PRIMARIES, *OF_OBJECT)
_READING: Final = (*READING, *ANY_OBJECT)
_UPDATING: Final = (*WRITING, *READING, *EXPIRING, *ANY_OBJECT)

_VALUE: Final = response_object("The value.", json_content("Datatype"), _HEADERS)
_NUMBER: Final = response_object("The value.", content_map(text_plain="CounterValue"), _HEADERS)
_DONE: Final = response_object("The update was applied.", None, _HEADERS)
_NO_KEY: Final = response_object(
    "The key is missing, deleted or expired, or the bucket type does not exist or"
    " has no `datatype`.",
    {**json_content("MissingDatatype"), **TEXT_BODY},
    _HEADERS,
)
_WHEN_READING: Final[Answers] = {**ALWAYS, "400": response_ref("BadRead")}
_ANY_DATATYPE: Final[Answers] = {
    "301": response_object(
        "The default bucket type supports only counters, at the path in `Location`.",
        TEXT_BODY,
        ("Location",),
    ),
}
_UPDATED: Final[Answers] = {
    **WITH_BODY,
    **_ANY_DATATYPE,
    "403": response_object(
        "The bucket type has no `datatype`, or the request is not allowed.", TEXT_BODY
    ),
    "404": response_object("The bucket type does not exist.", TEXT_BODY),
    "406": response_object("`Content-Type` is not `application/json`.", TEXT_BODY),
    "412": response_object(
        "The request has no context and removes a member or field that does not exist.",
        TEXT_BODY,
        (PRIMARIES,),
    ),
}
_NO_SIBLINGS: Final = response_object(
    "The bucket does not have `allow_mult` enabled, or `X-Dynamo-Attempt` is greater than 1.",
    TEXT_BODY,
    ("X-Dynamo-Time", "X-Dynamo-Acks", "X-Dynamo-Definite"),
)
_AMOUNT: Final = {"type": "integer", "format": "int64"}
_OPERATION: Final = {
    "description": "The operations, which are applied atomically.",
    "required": True,
    "content": json_content("DatatypeOperation"),
}


def routes() -> Iterator[HttpRoute]:
    """The routes."""
    yield HttpRoute(
        "GET",
        f"{_TYPED}/{{key}}",
        lambda on: on.datatypes.read,
        "readDatatype",
        "Read a counter, set, map, gset or hll. The bucket type's `datatype` property"
        " determines the kind of value.",
        {**_WHEN_READING, **_ANY_DATATYPE, "200": _VALUE, "404": _NO_KEY},
        (*_READING, "include_context", "member", "max_results", "continuation"),
        needs=(Permission.GET,),
        tag=DATATYPES,
    )
    yield HttpRoute(
        "POST",
        f"{_TYPED}/{{key}}",
        lambda on: on.datatypes.update,
        "updateDatatype",
        "Update a data type. Increments are not idempotent, so a repeated request without an"
        " idempotency key is counted twice. The update reads the key first. Unless `r` or `pr` is"
        " set, the read quorum is capped at the write quorum.",
        {**_UPDATED, "200": _VALUE, "204": _DONE, "409": response_ref("NotRetryable")},
        (*_UPDATING, "returnbody", "include_context", "plain_names", *RETRYING),
        needs=(Permission.PUT,),
        tag=DATATYPES,
        body=_OPERATION,
    )
    yield HttpRoute(
        "POST",
        _TYPED,
        lambda on: on.datatypes.update,
        "createDatatypeAnywhere",
        "Create a data type under a generated key.",
        {
            **_UPDATED,
            "201": response_object(
                "The data type was created at the path in `Location`.",
                json_content("Datatype"),
                ("Location", *_HEADERS),
            ),
        },
        (*_UPDATING, "returnbody", "include_context", "If-None-Match"),  # holds for any new key
        needs=(Permission.PUT,),
        tag=DATATYPES,
        body=_OPERATION,
    )
    yield HttpRoute(
        "GET",
        _COUNTER,
        lambda on: on.datatypes.read_counter,
        "readCounter",
        "Read a Riak 1.4 counter. These counters are stored in buckets without a type.",
        {
            **_WHEN_READING,
            "200": _NUMBER,
            "404": response_object("The key is missing, deleted or expired.", TEXT_BODY, _HEADERS),
        },
        _READING,
        needs=(Permission.GET,),
        tag=DATATYPES,
    )
    yield HttpRoute(
        "POST",
        _COUNTER,
        lambda on: on.datatypes.increment_counter,
        "incrementCounter",
        "Increment a Riak 1.4 counter. A repeated request without an idempotency key is counted"
        " twice.",
        {**WITH_BODY, "200": _NUMBER, "204": _DONE, "409": _NO_SIBLINGS},
        (*_UPDATING, "returnvalue", *RETRYING),
        needs=(Permission.PUT,),
        tag=DATATYPES,
        body={
            "description": "The amount to add, which may be negative.",
            "required": True,
            "content": {**content_map(text_plain="CounterValue"), JSON: {"schema": _AMOUNT}},
        },
    )
