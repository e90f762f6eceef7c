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
from dynamo.http.openapi.parameters import ANY_OBJECT, EXPIRING, READING, WRITING
from dynamo.http.routes.route import DATATYPES, HttpRoute

_TYPED: Final = "/types/{bucket_type}/buckets/{bucket}/datatypes"
_COUNTER: Final = "/buckets/{bucket}/counters/{key}"

_HEADERS: Final = ("Vary", TTL, PRIMARIES, *OF_OBJECT)
_READING: Final = (*READING, *ANY_OBJECT)
_UPDATING: Final = (*WRITING, *READING, *EXPIRING, *ANY_OBJECT)

_VALUE: Final = response_object("The value.", json_content("Datatype"), _HEADERS)
_NUMBER: Final = response_object("The value.", content_map(text_plain="CounterValue"), _HEADERS)
_DONE: Final = response_object("It is applied.", None, _HEADERS)
_NO_KEY: Final = response_object(
    "The key is missing, deleted or expired; or its bucket type is missing or has no `datatype`.",
    {**json_content("MissingDatatype"), **TEXT_BODY},
    _HEADERS,
)
_WHEN_READING: Final[Answers] = {**ALWAYS, "400": response_ref("BadRead")}
_ANY_DATATYPE: Final[Answers] = {
    "301": response_object("The default bucket type has only counters.", TEXT_BODY, ("Location",)),
    "409": response_ref("LevelTooLow"),
}
_UPDATED: Final[Answers] = {
    **WITH_BODY,
    **_ANY_DATATYPE,
    "403": response_object(
        "The bucket type has no `datatype`, or the request is not allowed.", TEXT_BODY
    ),
    "404": response_object("No such bucket type.", TEXT_BODY),
    "406": response_object("`Content-Type` is not `application/json`.", TEXT_BODY),
    "412": response_object(
        "Without a context, something to remove is not present.", TEXT_BODY, (PRIMARIES,)
    ),
}
_NO_SIBLINGS: Final = response_object(
    "The bucket lacks `allow_mult`, or the cluster is at level 1.",
    TEXT_BODY,
    ("X-Dynamo-Acks", "X-Dynamo-Definite"),
)
_AMOUNT: Final = {"type": "integer", "format": "int64"}
_OPERATION: Final = {
    "description": "What to do; all of it is applied, or nothing.",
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
        "Read a counter, set, map, gset or hll: the bucket type's `datatype` says which.",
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
        "Update a data type; an increment that is sent again counts again. It reads first, without"
        " `r` or `pr` from no more replicas than it writes to.",
        {**_UPDATED, "200": _VALUE, "204": _DONE},
        (*_UPDATING, "returnbody", "include_context"),
        needs=(Permission.PUT,),
        tag=DATATYPES,
        body=_OPERATION,
    )
    yield HttpRoute(
        "POST",
        _TYPED,
        lambda on: on.datatypes.update,
        "createDatatypeAnywhere",
        "Make a data type under a key that the node draws.",
        {
            **_UPDATED,
            "201": response_object(
                "It is made.", json_content("Datatype"), ("Location", *_HEADERS)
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
        "Read a counter of Riak 1.4: one in a bucket without a type.",
        {
            **_WHEN_READING,
            "200": _NUMBER,
            "404": response_object("The key is missing, deleted or expired.", TEXT_BODY, _HEADERS),
            "409": response_ref("LevelTooLow"),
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
        "Add to a counter of Riak 1.4; a request that is sent again counts again.",
        {**WITH_BODY, "200": _NUMBER, "204": _DONE, "409": _NO_SIBLINGS},
        (*_UPDATING, "returnvalue"),
        needs=(Permission.PUT,),
        tag=DATATYPES,
        body={
            "description": "The amount.",
            "required": True,
            "content": {**content_map(text_plain="CounterValue"), JSON: {"schema": _AMOUNT}},
        },
    )
