"""Parameters of requests: in paths, queries and headers. Pure.

Their names come from the code that reads them. A name without an entry here raises an error when
the OpenAPI document is built.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from dynamo.api.readiness import FrontEnd
from dynamo.core.buckets.property_rules import COUNT_MAX, QUORUM_WORDS
from dynamo.core.ids import BUCKET_BYTES_MAX, BUCKET_TYPE_BYTES_MAX, KEY_BYTES_MAX
from dynamo.http.epoch_header import EPOCH
from dynamo.http.openapi.parts import BASE64, TEXT, WHOLE, Json, component_ref
from dynamo.http.openapi.schemas.properties import TTL_JITTER, TTL_S
from dynamo.http.parameters import BOOLEAN_PARAMETERS, QUORUM_PARAMETERS, SYNC_WORDS
from dynamo.http.resources.admin import (
    DIVERGENT_KEYS_DEFAULT,
    HINTS_WAIT_S_DEFAULT,
    HINTS_WAIT_S_MAX,
)
from dynamo.http.value_headers import IF_NOT_MODIFIED, REQUEST_ID, SESSION, VCLOCK

_QUORUM: Final[Json] = {
    "oneOf": [
        {"type": "integer", "minimum": 0, "maximum": COUNT_MAX},
        {"type": "string", "enum": ["default", *sorted(QUORUM_WORDS)]},
    ]
}
_FLAG: Final[Json] = {"type": "string", "enum": ["true", "false", "default"]}
_TRUE_OR_FALSE: Final[Json] = {"type": "string", "enum": ["true", "false"]}
_MILLISECONDS: Final[Json] = {"type": "integer", "minimum": 0}

_USES: Final = {
    "r": "Replicas that must answer a read.",
    "w": "Replicas that must hold the write.",
    "dw": "Replicas that must hold the write on disk; every acknowledgement means that here.",
    "rw": "In place of both `r` and `w`, if neither is given.",
    "pw": "Primaries that must hold the write; stand-ins do not count.",
    "pr": "Primaries that must answer a read; stand-ins do not count.",
    "node_confirms": "Distinct machines that must answer a read or hold a write.",
    "basic_quorum": "Without `notfound_ok`, give up at a majority of not-founds.",
    "notfound_ok": "Whether 'I hold nothing' is a good answer.",
    "asis": "Checked, and without effect.",
}


def _parameter(location: str, name: str, description: str, schema: Json) -> Json:
    required = {"required": True} if location == "path" else {}
    return {"name": name, "in": location, "description": description, **required, "schema": schema}


def _query_parameter(name: str, description: str, schema: Json) -> Json:
    return _parameter("query", name, description, schema)


def _header_parameter(name: str, description: str, schema: Json) -> Json:
    return _parameter("header", name, description, schema)


def _path_parameter(name: str, description: str, chars_max: int, example: str) -> Json:
    schema = {"type": "string", "minLength": 1, "maxLength": chars_max}
    return {**_parameter("path", name, description, schema), "example": example}


_PATH: Final = (
    _path_parameter("bucket_type", "A bucket type's name.", BUCKET_TYPE_BYTES_MAX, "default"),
    _path_parameter(
        "bucket", "A bucket's name; `%2F` is a slash in it.", BUCKET_BYTES_MAX, "carts"
    ),
    _path_parameter("key", "A key; `%2F` is a slash in it.", KEY_BYTES_MAX, "alice"),
    _path_parameter(
        "field", "An index, ending in `_bin` or `_int`; or `$key`, `$bucket`.", 256, "user_bin"
    ),
    _path_parameter("term", "The term, or the first of a range.", KEY_BYTES_MAX, "alice"),
    _path_parameter("last_term", "The last term of a range.", KEY_BYTES_MAX, "bob"),
    _path_parameter("node", "A node's name.", 64, "n3"),
    _path_parameter("user", "A user's name.", 64, "shop"),
    _path_parameter("folder", "A folder of the console.", 64, "app"),
    _path_parameter("file", "A file in it.", 64, "main.js"),
)

_QUERY: Final = (
    _query_parameter(
        "quorum",
        "Also check that the node can meet the default quorums of this protocol for most keys.",
        {"type": "string", "enum": [front_end.value for front_end in FrontEnd]},
    ),
    *(_query_parameter(name, _USES[name], _QUORUM) for name in QUORUM_PARAMETERS),
    *(_query_parameter(name, _USES[name], _FLAG) for name in BOOLEAN_PARAMETERS),
    _query_parameter(
        "sync_on_write",
        "Checked, and without effect: how writes reach the disk is a setting of the node.",
        {"type": "string", "enum": sorted(SYNC_WORDS)},
    ),
    _query_parameter(
        "sloppy_quorum",
        "Whether stand-ins take the place of primaries that cannot be reached.",
        _TRUE_OR_FALSE,
    ),
    _query_parameter(
        "trace",
        "Whether `X-Dynamo-Replicas` tells what became of the request at each replica; it then"
        " waits for all who were asked.",
        _TRUE_OR_FALSE,
    ),
    _query_parameter(
        "n_val",
        "Look at the first so many of the key's replicas only; ignored above the bucket's own.",
        WHOLE,
    ),
    _query_parameter(
        "timeout",
        "Milliseconds for the whole request; a query has 8 minutes at most.",
        _MILLISECONDS,
    ),
    _query_parameter("returnvalue", "Whether to answer with the counter's value.", _TRUE_OR_FALSE),
    _query_parameter(
        "include_context", "Whether a set or map comes with its context.", _TRUE_OR_FALSE
    ),
    _query_parameter(
        "member", "Read only this member of a set, or field of a map; may be repeated.", TEXT
    ),
    _query_parameter(
        "ttl_s", "Seconds until the value expires; 0 for never. Else the bucket's.", TTL_S
    ),
    _query_parameter(
        "ttl_jitter", "The fraction by which `ttl_s` is drawn shorter or longer.", TTL_JITTER
    ),
    _query_parameter("prefix", "List only the keys that begin with this.", TEXT),
    _query_parameter("max_results", "The size of a page.", {"type": "integer", "minimum": 1}),
    _query_parameter("continuation", "That of the page before, from any node.", TEXT),
    _query_parameter(
        "return_terms", "Whether a range shows each key with its term.", _TRUE_OR_FALSE
    ),
    _query_parameter(
        "term_regex", "Only text terms in which this expression (RE2) is found.", TEXT
    ),
    _query_parameter("pagination_sort", "Checked; results are always in order.", _TRUE_OR_FALSE),
    _query_parameter("stream", "Whether results are sent as they are found.", _TRUE_OR_FALSE),
    _query_parameter("vtag", "Show the one sibling with this tag.", TEXT),
    _query_parameter(
        "returnbody", "Whether to answer with what a read would show.", _TRUE_OR_FALSE
    ),
    _query_parameter(
        "keys",
        "List the keys: whole, or as a run of JSON objects that ends with an empty list.",
        {"type": "string", "enum": ["true", "stream"]},
    ),
    _query_parameter(
        "buckets",
        "List the buckets: whole, or as a run of JSON objects that ends with an empty list.",
        {"type": "string", "enum": ["true", "stream"]},
    ),
    _query_parameter("props", "Whether properties go before the keys.", _TRUE_OR_FALSE),
    _query_parameter("force", "Remove the node even if it is up.", _TRUE_OR_FALSE),
    _query_parameter(
        "timeout_s",
        "Seconds to wait.",
        {
            "type": "number",
            "minimum": 0,
            "maximum": HINTS_WAIT_S_MAX,
            "default": HINTS_WAIT_S_DEFAULT,
        },
    ),
    _query_parameter(
        "keys_max",
        "How many keys that differ are named.",
        {"type": "integer", "minimum": 0, "maximum": 999_999, "default": DIVERGENT_KEYS_DEFAULT},
    ),
)

_TAGS: Final[Json] = {"type": "string", "examples": ["*", '"5a0e2c91d3b7f486"']}
_DATE: Final[Json] = {"type": "string", "examples": ["Tue, 02 Oct 2007 07:00:00 GMT"]}

_HEADERS: Final = (
    _header_parameter(VCLOCK, "The context of an earlier answer: what is superseded.", BASE64),
    _header_parameter(
        IF_NOT_MODIFIED,
        "Write only if the object is there and its context is this one. ",
        BASE64,
    ),
    _header_parameter(
        EPOCH,
        "The epoch of the placement that the client knows; anything but a whole number is ignored.",
        {"type": "string", "examples": ["0"]},
    ),
    _header_parameter(
        SESSION,
        "`new`, or the token of the last answer: a read shows at least what the session has read"
        " or written. Several tokens are separated by commas.",
        {"type": "string", "examples": ["new"]},
    ),
    _header_parameter(
        REQUEST_ID,
        "The request is logged under this id, here and on the replicas of its key.",
        {"type": "string", "examples": ["checkout-4711"]},
    ),
    _header_parameter("If-None-Match", "Go on only if none of these tags is there.", _TAGS),
    _header_parameter("If-Match", "Go on only if one of these tags is there.", _TAGS),
    _header_parameter("If-Modified-Since", "Show only what is newer.", _DATE),
    _header_parameter("If-Unmodified-Since", "Go on only if nothing newer is there.", _DATE),
    _header_parameter(
        "Range",
        "Show one part of the body; what cannot be shown as one part is shown whole.",
        {"type": "string", "examples": ["bytes=0-99"]},
    ),
    _header_parameter("If-Range", "Apply `Range` only if the value has this ETag.", TEXT),
    _header_parameter("Accept-Charset", "Charsets of text that are taken.", TEXT),
    _header_parameter(
        "Link",
        "Links to other objects, separated by commas; kept, and shown in the style of the path.",
        {"type": "string", "examples": ['</buckets/carts/keys/bob>; riaktag="friend"']},
    ),
    _header_parameter(
        "X-Riak-Meta-Note",
        "Stands for all headers that begin with `X-Riak-Meta-`: kept and shown.",
        TEXT,
    ),
    _header_parameter(
        "X-Riak-Index-Name_bin",
        "Stands for all `X-Riak-Index-..._bin`: terms, separated by comma and blank.",
        TEXT,
    ),
    _header_parameter(
        "X-Riak-Index-Year_int",
        "Stands for all `X-Riak-Index-..._int`: whole numbers, separated by comma and blank.",
        {"type": "string", "pattern": r"^[+-]?[0-9]{1,18}(, [+-]?[0-9]{1,18})*$"},
    ),
    _header_parameter(
        "Content-Encoding",
        "Stored and shown; the store does not decode the body.",
        {"type": "string", "examples": ["gzip"]},
    ),
)

PARAMETERS: Final[Mapping[str, Json]] = {
    str(parameter["name"]): parameter for parameter in (*_PATH, *_QUERY, *_HEADERS)
}
"""All parameters by name."""

CONDITIONS: Final = ("If-None-Match", "If-Match", "If-Unmodified-Since")
PRECONDITIONS: Final = (*CONDITIONS, IF_NOT_MODIFIED)
"""The headers that make a write conditional."""
READING: Final = ("r", "pr", "node_confirms", "basic_quorum", "notfound_ok")
WRITING: Final = ("w", "dw", "pw", "node_confirms", "sync_on_write", "asis")
ANY_OBJECT: Final = ("n_val", "sloppy_quorum", "timeout", "trace", SESSION, REQUEST_ID, EPOCH)
EXPIRING: Final = ("ttl_s", "ttl_jitter")
DESCRIBING: Final = (
    "Content-Encoding",
    "Link",
    "X-Riak-Meta-Note",
    "X-Riak-Index-Name_bin",
    "X-Riak-Index-Year_int",
)


def parameter_refs(names: Sequence[str]) -> list[Json]:
    """The OpenAPI `$ref`s to the parameters with these names.

    Raises:
        KeyError: there is none of that name.
    """
    return [component_ref("parameters", name, PARAMETERS) for name in names]
