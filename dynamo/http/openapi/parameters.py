"""Parameters of requests: in paths, queries and headers. Pure.

Their names come from the code that reads them. A name without an entry here raises an error when
the OpenAPI document is built.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from dynamo.api.readiness import FrontEnd
from dynamo.core.buckets.property_rules import COUNT_MAX, QUORUM_WORDS
from dynamo.core.ids import BUCKET_BYTES_MAX, BUCKET_TYPE_BYTES_MAX, KEY_BYTES_MAX
from dynamo.core.retries.limits import ATTEMPTS_MAX
from dynamo.core.watch_limits import KEYS_MAX as WATCHED_KEYS_MAX
from dynamo.http.epoch_header import EPOCH
from dynamo.http.openapi.parts import BASE64, TEXT, WHOLE, Json, component_ref
from dynamo.http.openapi.schemas.bulk import KEPT_ITEM
from dynamo.http.openapi.schemas.properties import TTL_JITTER, TTL_S
from dynamo.http.parameters import BOOLEAN_PARAMETERS, QUORUM_PARAMETERS, SYNC_WORDS
from dynamo.http.resources.admin import (
    DIVERGENT_KEYS_DEFAULT,
    HINTS_WAIT_S_DEFAULT,
    HINTS_WAIT_S_MAX,
)
from dynamo.http.value_headers import (
    ATTEMPT,
    IDEMPOTENCY_KEY,
    IF_NOT_MODIFIED,
    REQUEST_ID,
    SESSION,
    VCLOCK,
)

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
    "r": "The number of replicas that must respond to a read.",
    "w": "The number of replicas that must store a write.",
    "dw": (
        "The number of replicas that must commit a write to disk. If it is not set anywhere, a"
        " write waits for a majority while one is available, but needs only `w`."
    ),
    "rw": "Sets both quorums of a delete, unless both `r` and `w` are given.",
    "pw": ("The number of primaries that must store a write. Stand-ins do not count."),
    "pr": ("The number of primaries that must respond to a read. Stand-ins do not count."),
    "node_confirms": (
        "The number of distinct machines that must respond to a read or store a write."
    ),
    "basic_quorum": (
        "With `notfound_ok=false`, whether a read ends once a majority of replicas"
        " reply 'not found'."
    ),
    "notfound_ok": ("Whether a replica's 'not found' reply counts towards the read quorum."),
    "as_object": (
        "Whether to store a plain object in a Redis database, where Redis clients cannot read it."
    ),
    "asis": "Accepted for compatibility with Riak. It has no effect.",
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
    _path_parameter("bucket_type", "The name of a bucket type.", BUCKET_TYPE_BYTES_MAX, "default"),
    _path_parameter(
        "bucket", "The name of a bucket. Encode a slash as `%2F`.", BUCKET_BYTES_MAX, "carts"
    ),
    _path_parameter("key", "The key. Encode a slash as `%2F`.", KEY_BYTES_MAX, "alice"),
    _path_parameter(
        "field",
        "The name of an index, which ends in `_bin` or `_int`, or the built-in index"
        " `$key` or `$bucket`.",
        256,
        "user_bin",
    ),
    _path_parameter(
        "term", "The term to match, or the lower bound of a range.", KEY_BYTES_MAX, "alice"
    ),
    _path_parameter("last_term", "The upper bound of a range.", KEY_BYTES_MAX, "bob"),
    _path_parameter("node", "The name of a node.", 64, "n3"),
    _path_parameter("user", "The username.", 64, "shop"),
    _path_parameter("folder", "A directory of console files.", 64, "app"),
    _path_parameter("file", "The name of a file in that directory.", 64, "main.js"),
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
        "Accepted for compatibility with Riak. It has no effect, because durability is"
        " a node setting.",
        {"type": "string", "enum": sorted(SYNC_WORDS)},
    ),
    _query_parameter(
        "sloppy_quorum",
        "Whether stand-ins (fallback nodes) replace unreachable primaries.",
        _TRUE_OR_FALSE,
    ),
    _query_parameter(
        "sloppy_condition",
        "Whether a conditional write uses the usual quorums instead of a majority of the primaries."
        " It then stays available in a network partition, but each side can have a winner.",
        _TRUE_OR_FALSE,
    ),
    _query_parameter(
        "trace",
        "Whether to return a request trace in `X-Dynamo-Replicas`. A traced request"
        " waits for all contacted replicas except stragglers.",
        _TRUE_OR_FALSE,
    ),
    _query_parameter(
        "n_val",
        "Use only the first N replicas of the key. A write is rejected if this exceeds"
        " the bucket's `n_val`.",
        WHOLE,
    ),
    _query_parameter(
        "timeout",
        "The timeout for the entire request, in milliseconds. Queries are limited to 8 minutes.",
        _MILLISECONDS,
    ),
    _query_parameter(
        "json",
        "Whether to return JSON values in the field `json` instead of `value`.",
        _TRUE_OR_FALSE,
    ),
    _query_parameter("returnvalue", "Whether to return the counter's new value.", _TRUE_OR_FALSE),
    _query_parameter(
        "include_context",
        "Whether to include the context of a set or map in the response.",
        _TRUE_OR_FALSE,
    ),
    _query_parameter(
        "plain_names",
        "Whether a map update treats names as the clients do: a field replaces those of other types"
        " with the same name.",
        _TRUE_OR_FALSE,
    ),
    _query_parameter(
        "member", "Read only this set member or map field. The parameter can be repeated.", TEXT
    ),
    _query_parameter(
        "ttl_s",
        "The number of seconds until the value expires, or 0 for no expiry. Defaults to"
        " the bucket's `ttl_s`.",
        TTL_S,
    ),
    _query_parameter(
        "ttl_jitter",
        "The maximum fraction by which `ttl_s` is randomly shortened or lengthened.",
        TTL_JITTER,
    ),
    _query_parameter(
        "keep",
        "The attributes that the new value keeps from the values that it replaces, separated by"
        " commas: `ttl`, `indexes`, `metadata`, `links` or `all`. `-indexes.FIELD` and"
        " `-metadata.NAME` exclude one field or name. With `ttl`, `ttl_s` applies only to a new"
        " key.",
        {"type": "string", "pattern": f"^{KEPT_ITEM}(,{KEPT_ITEM})*$"},
    ),
    _query_parameter("prefix", "Select only the keys that start with this prefix.", TEXT),
    _query_parameter(
        "group",
        "Select only the keys of this group, and ask only its nodes. The bucket's type must have a"
        " `group_separator`.",
        TEXT,
    ),
    _query_parameter("start", "The lowest key or term of a range, in either direction.", TEXT),
    _query_parameter("end", "The highest key or term of a range, in either direction.", TEXT),
    _query_parameter(
        "index",
        "The name of an index, which ends in `_bin` or `_int`. `prefix`, `start` and `end` then"
        " apply to its terms, and a key is returned once for each matching term.",
        TEXT,
    ),
    _query_parameter("reverse", "Whether the results are in descending order.", _TRUE_OR_FALSE),
    _query_parameter(
        "max_results", "The maximum number of results per page.", {"type": "integer", "minimum": 1}
    ),
    _query_parameter(
        "continuation",
        "The continuation token from the previous page. It is valid on any node.",
        TEXT,
    ),
    _query_parameter(
        "return_terms", "Whether a range query returns each key's term.", _TRUE_OR_FALSE
    ),
    _query_parameter(
        "term_regex",
        "Return only the text terms that contain a match for this RE2 regular expression.",
        TEXT,
    ),
    _query_parameter(
        "pagination_sort",
        "Accepted for compatibility with Riak. Results are always sorted.",
        _TRUE_OR_FALSE,
    ),
    _query_parameter(
        "allow_partial",
        "Whether a result that may be incomplete is marked as `partial` instead of failing.",
        _TRUE_OR_FALSE,
    ),
    _query_parameter(
        "allow_unknown",
        "Whether to store unknown properties whose names do not begin with `x_`.",
        _TRUE_OR_FALSE,
    ),
    _query_parameter("stream", "Whether to stream results as they are found.", _TRUE_OR_FALSE),
    _query_parameter("vtag", "Return only the sibling with this tag.", TEXT),
    _query_parameter(
        "returnbody", "Whether to return the object as a subsequent read would.", _TRUE_OR_FALSE
    ),
    _query_parameter(
        "keys",
        "Use `true` to return the keys in one JSON object, or `stream` for a sequence"
        " of objects that ends with an empty list.",
        {"type": "string", "enum": ["true", "stream"]},
    ),
    _query_parameter(
        "buckets",
        "Use `true` to return the buckets in one JSON object, or `stream` for a"
        " sequence of objects that ends with an empty list.",
        {"type": "string", "enum": ["true", "stream"]},
    ),
    _query_parameter(
        "props", "Whether to include the bucket's properties in the response.", _TRUE_OR_FALSE
    ),
    _query_parameter(
        "force",
        "Remove the node even if it is up, or holds the last replica of some keys.",
        _TRUE_OR_FALSE,
    ),
    _query_parameter(
        "timeout_s",
        "The maximum number of seconds to wait.",
        {
            "type": "number",
            "minimum": 0,
            "maximum": HINTS_WAIT_S_MAX,
            "default": HINTS_WAIT_S_DEFAULT,
        },
    ),
    _query_parameter(
        "keys_max",
        "The maximum number of divergent keys to list.",
        {"type": "integer", "minimum": 0, "maximum": 999_999, "default": DIVERGENT_KEYS_DEFAULT},
    ),
)

_TAGS: Final[Json] = {"type": "string", "examples": ["*", '"5a0e2c91d3b7f486"']}
_DATE: Final[Json] = {"type": "string", "examples": ["Tue, 02 Oct 2007 07:00:00 GMT"]}

_HEADERS: Final = (
    _header_parameter(
        VCLOCK,
        "The context from an earlier response. The write replaces the values that it covers.",
        BASE64,
    ),
    _header_parameter(
        IF_NOT_MODIFIED,
        "Write only if this is the key's current context.",
        BASE64,
    ),
    _header_parameter(
        EPOCH,
        "The placement epoch that the client knows, as a non-negative integer. If it is"
        " outdated, the response includes the current epoch.",
        {"type": "string", "examples": ["0"]},
    ),
    _header_parameter(
        SESSION,
        "The session token from the previous response, or `new` to start a session."
        " Reads then reflect everything that the session has read or written. Separate"
        " multiple tokens with commas.",
        {"type": "string", "examples": ["new"]},
    ),
    _header_parameter(
        REQUEST_ID,
        "An ID under which this node and the key's replicas log the request.",
        {"type": "string", "examples": ["checkout-4711"]},
    ),
    _header_parameter(
        IDEMPOTENCY_KEY,
        "A version 7 UUID that identifies this write, so that it can be retried.",
        TEXT,
    ),
    _header_parameter(
        ATTEMPT,
        "The attempt number, which starts at 1 and increases after each unknown outcome. It"
        " and `Idempotency-Key` must be sent together.",
        {"type": "integer", "minimum": 1, "maximum": ATTEMPTS_MAX},
    ),
    _header_parameter(
        "If-None-Match",
        "Proceed only if the current ETag is not listed. With `*`, proceed only if the"
        " key does not exist.",
        _TAGS,
    ),
    _header_parameter(
        "If-Match",
        "Proceed only if the current ETag is listed. With `*`, proceed only if the key exists.",
        _TAGS,
    ),
    _header_parameter(
        "If-Modified-Since",
        "Return the value only if it was modified in or after this second.",
        _DATE,
    ),
    _header_parameter(
        "If-Unmodified-Since",
        "Proceed only if the value has not been modified since this date.",
        _DATE,
    ),
    _header_parameter(
        "Range",
        "Return a single byte range. If the range cannot be satisfied or has several"
        " parts, the entire value is returned.",
        {"type": "string", "examples": ["bytes=0-99"]},
    ),
    _header_parameter("If-Range", "Apply `Range` only if the value has this ETag.", TEXT),
    _header_parameter("Accept-Charset", "The character sets that the client accepts.", TEXT),
    _header_parameter(
        "Link",
        "Comma-separated links to other objects. They are stored with the value and"
        " returned in the URL style of the read.",
        {"type": "string", "examples": ['</buckets/carts/keys/bob>; riaktag="friend"']},
    ),
    _header_parameter(
        "X-Riak-Meta-Note",
        "An example of user metadata. Every header that starts with `X-Riak-Meta-` is"
        " stored with the value.",
        TEXT,
    ),
    _header_parameter(
        "X-Riak-Index-Name_bin",
        "An example of a text index. Any `X-Riak-Index-..._bin` header lists terms,"
        " separated by a comma and a space.",
        TEXT,
    ),
    _header_parameter(
        "X-Riak-Index-Year_int",
        "An example of an integer index. Any `X-Riak-Index-..._int` header lists"
        " integers, separated by a comma and a space.",
        {"type": "string", "pattern": r"^[+-]?[0-9]{1,18}(, [+-]?[0-9]{1,18})*$"},
    ),
    _header_parameter(
        "Content-Encoding",
        "The encoding of the body. It is stored with the value, and the body is not decoded.",
        {"type": "string", "examples": ["gzip"]},
    ),
)

WATCHED_KEY: Final = "watched_key"

PARAMETERS: Final[Mapping[str, Json]] = {
    **{str(parameter["name"]): parameter for parameter in (*_PATH, *_QUERY, *_HEADERS)},
    WATCHED_KEY: _query_parameter(
        "key",
        "A key to watch. The parameter can be repeated.",
        {"type": "array", "items": {**TEXT, "minLength": 1}, "maxItems": WATCHED_KEYS_MAX},
    ),
}
"""All parameters by name, except that the query parameter `key` is under `WATCHED_KEY`."""

CONDITIONS: Final = ("If-None-Match", "If-Match", "If-Unmodified-Since")
PRECONDITIONS: Final = (*CONDITIONS, IF_NOT_MODIFIED)
CONDITIONAL_WRITING: Final = (*PRECONDITIONS, "sloppy_condition")
"""The headers that make a write conditional."""
READING: Final = ("r", "pr", "node_confirms", "basic_quorum", "notfound_ok")
WRITING: Final = ("w", "dw", "pw", "node_confirms", "sync_on_write", "asis")
ANY_OBJECT: Final = ("n_val", "sloppy_quorum", "timeout", "trace", SESSION, REQUEST_ID, EPOCH)
RETRYING: Final = (IDEMPOTENCY_KEY, ATTEMPT)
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
