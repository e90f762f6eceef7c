"""Routes for many keys of one bucket."""

from collections.abc import Iterator
from typing import Final

from dynamo.api.ranges import RESULTS_DEFAULT
from dynamo.core.bulk.bulk import KEYS_MAX
from dynamo.core.users.permissions import Permission
from dynamo.http.openapi.answers import (
    ALWAYS,
    WITH_BODY,
    Answers,
    json_content,
    json_response,
    response_ref,
)
from dynamo.http.openapi.parameters import EXPIRING, READING, RETRYING, WRITING
from dynamo.http.openapi.parts import Json
from dynamo.http.routes.route import OBJECTS, HttpRoute

_BUCKETS: Final = {"": "/buckets/{bucket}", "Typed": "/types/{bucket_type}/buckets/{bucket}"}
_ANY: Final = ("n_val", "sloppy_quorum", "timeout")

_ANSWERS: Final[Answers] = {
    **WITH_BODY,
    "200": json_response("One result per key, including keys that failed.", "BulkResults"),
    "404": response_ref("UnknownType"),
}
_WRITTEN: Final[Answers] = {**_ANSWERS, "409": response_ref("NotRetryable")}


def routes() -> Iterator[HttpRoute]:
    """The routes."""
    for style, bucket in _BUCKETS.items():
        yield HttpRoute(
            "POST",
            f"{bucket}/bulk/get",
            lambda on: on.bulk.get,
            f"readObjects{style}",
            f"Read up to {KEYS_MAX} keys. Each key has its own result.",
            _ANSWERS,
            (*READING, *_ANY, "json"),
            needs=(Permission.GET,),
            tag=OBJECTS,
            body=_body("BulkGet"),
        )
        yield HttpRoute(
            "GET",
            f"{bucket}/bulk/range",
            lambda on: on.ranges.get,
            f"readRange{style}",
            f"Read a range of keys with their values, in order. A page has {RESULTS_DEFAULT}"
            f" results by default and at most {KEYS_MAX}, and ends early if the values are large.",
            {
                **ALWAYS,
                "200": json_response("One page, including keys whose read failed.", "RangeResults"),
                "400": response_ref("BadRead"),
                "404": response_ref("UnknownType"),
            },
            (
                *("prefix", "start", "end", "index", "reverse", "max_results", "continuation"),
                *("group", "json", "allow_partial", *READING, "sloppy_quorum", "timeout"),
            ),
            needs=(Permission.INDEX, Permission.GET),
            tag=OBJECTS,
        )
        yield HttpRoute(
            "POST",
            f"{bucket}/bulk/put",
            lambda on: on.bulk.put,
            f"storeObjects{style}",
            f"Store up to {KEYS_MAX} values. Each write succeeds or fails independently.",
            _WRITTEN,
            (*WRITING, *EXPIRING, "as_object", "keep", *_ANY, *RETRYING),
            needs=(Permission.PUT,),
            tag=OBJECTS,
            body=_body("BulkPut"),
        )
        yield HttpRoute(
            "POST",
            f"{bucket}/bulk/delete",
            lambda on: on.bulk.delete,
            f"deleteObjects{style}",
            f"Delete up to {KEYS_MAX} keys. Each delete succeeds or fails independently.",
            _WRITTEN,
            (*READING, *WRITING, "rw", *_ANY, *RETRYING),
            needs=(Permission.DELETE,),
            tag=OBJECTS,
            body=_body("BulkDelete"),
        )


def _body(schema: str) -> Json:
    return {"description": "The keys.", "required": True, "content": json_content(schema)}
