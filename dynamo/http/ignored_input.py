"""Finds the query parameters and headers of a request that its route would ignore. Pure.

Each route declares the input that it uses (`HttpRoute.parameters`), and the router checks every
request against that declaration, so that a request is carried out as it was sent, or refused:

* A write, listing or query is *strict*. It is rejected if it has any other input, unless the tables
  below list that input as harmless, which means that honouring it could not change the outcome.
* Any other read is rejected only for a misspelled or misplaced safeguard, because applications send
  cache busters and options that only Riak supports.
* Tracing parameters and cache busters are harmless everywhere, and so is a misspelling of input
  that the route could ignore.
* An unusable value, or two different values of one parameter, is always an error.

Input that is ignored produces a warning. Clients repeat the same headers and queries, so the
results are cached.
"""

import re
from collections.abc import Callable, Iterator
from functools import cache, lru_cache
from typing import Final, NamedTuple, cast

from dynamo.core.support.typos import suggested_name
from dynamo.core.support.warning_codes import WarningCode
from dynamo.errors import AttemptRejected, BadRequest
from dynamo.http.epoch_header import EPOCH, known_epoch
from dynamo.http.header_cache import CHECKED_PREFIXES, VARYING
from dynamo.http.misspelled_headers import (
    METHOD_OVERRIDES,
    header_meant_by,
    is_mistaken_header,
    is_similar,
    parameter_meant_by,
)
from dynamo.http.negotiation import (
    has_quoted_etag,
    is_etag_list,
    parse_condition,
    parse_http_date_s,
)
from dynamo.http.openapi.parameters import PARAMETERS, PRECONDITIONS
from dynamo.http.parameters import BOOLEAN_PARAMETERS, parse_n_val, parse_query, query_entries
from dynamo.http.request import Headers, HttpRequest
from dynamo.http.value_headers import ATTEMPT, IDEMPOTENCY_KEY, SESSION, VCLOCK
from dynamo.http.warning_texts import (
    NAME_CHARS_MAX,
    UNWANTED_BODY,
    ignored_parameter,
    printable_name,
)

_UNSUPPORTED_RETRY: Final = "only transactions and single writes under /keys/ can be retried"

_WARNED_NAMES_MAX: Final = 8
_UNUSED_NAMES_MAX: Final = 32
"""Bounds the time that the search for misspelled names can take."""
_CACHED_CHARS_MAX: Final = 128
_EMPTY_BODY_BYTES: Final = len("null")
"""Some libraries send `{}` or `null` with every POST."""

# -- the rules for query parameters --------------------------------------------------------------

_QUERY_PARAMETERS: Final = {
    name: str(parameter["name"])
    for name, parameter in PARAMETERS.items()
    if parameter["in"] == "query"
}
"""The name in a query string, by the name with which a route declares the parameter."""

_CHOICES: Final = {
    name: cast("list[str]", schema["enum"])
    for name in _QUERY_PARAMETERS
    if isinstance(schema := PARAMETERS[name]["schema"], dict) and "enum" in schema
}
_CHECKED_BY_HANDLERS: Final = frozenset(
    {*BOOLEAN_PARAMETERS, "pagination_sort", "quorum", "return_terms", "sync_on_write"}
)
"""Their handlers reject an invalid value, mostly with Riak's error text."""
_CASE_INSENSITIVE: Final = frozenset(
    {"allow_partial", "include_context", "json", "returnbody", "returnvalue", "trace"}
    | {"sloppy_condition", "sloppy_quorum"}
)
_REPEATABLE: Final = frozenset({"key", "member"})
_SELECTORS: Final = ("vtag", "member", "prefix")
"""Query parameters that select a part of the data. A delete would remove all of it."""

_RIAK_ONLY: Final = {"asis": "false", "sync_on_write": "backend"}
"""Parameters that are validated for Riak's clients, with the only value that applies here."""

_HARMLESS: Final = frozenset(
    {
        *("timeout", "trace", "returnbody", "returnvalue", "include_context", "props", "stream"),
        *("return_terms", "pagination_sort", "allow_partial", "force", *_RIAK_ONLY),
        *("basic_quorum", "notfound_ok", "allow_unknown", "json"),
    }
)
"""Parameters that only shape a response or relax a check, so that any route may ignore them."""
_HARMLESS_ON_READS: Final = _HARMLESS | {"w", "dw", "pw", "keys", "buckets", "sloppy_quorum"}
_HARMLESS_ON_KEY_WRITES: Final = _HARMLESS | {"r", "pr"}

_RIAK_DUPLICATE: Final = ("return_body", "returnbody")
"""Riak's Python client sends both with each update of a data type."""

_CACHE_BUSTER: Final = (
    r"_+|_dc|[0-9.]+|_*(?:cb|v|t|ts|time|time_?stamp|nonce|rnd|rand|random|no_?cache)"
    r"|_*(?:cache_?)?bust(?:er)?"
)
_TRACING: Final = (
    r"_*(?:x_?)?(?:(?:b3|amzn|datadog|uber|client)_?)?"
    r"(?:trace|span|parent|parent_?span|request|req|correlation)_?id"
    r"|trace_?parent|trace_?state|baggage|b3|sentry_trace|utm_[a-z]+|fbclid|gclid"
)
_TRACKING: Final = re.compile(f"{_CACHE_BUSTER}|{_TRACING}", re.IGNORECASE)
"""Names that libraries and proxies add to any request, with `_` in place of `-`."""
_WITHOUT_EFFECT: Final = frozenset({"trace", *_RIAK_ONLY})
"""Even a route that declares these has the same outcome without them."""
_SMALL_QUORUM: Final = re.compile(r"[0-9]|one|quorum|all")
_QUORUM_MODES: Final = {"strict": "sloppy_quorum=false", "sloppy": "sloppy_quorum=true"}
"""The commands' names for the quorum modes, and the query that selects each."""
_SYNONYMS: Final = {"ttl": "ttl_s", "quorum": "r"}

# -- the rules for headers -----------------------------------------------------------------------

_CLIENT_ID: Final = "x-riak-clientid"  # Riak's clients always send it, and Riak ignores it too
_HEADER_FAMILIES: Final = ("x-riak-meta-", "x-riak-index-")
_PRECONDITIONS: Final = frozenset(name.lower() for name in PRECONDITIONS)
_KNOWN_HEADERS: Final = frozenset(
    {*(name.lower() for name in PARAMETERS if name[0].isupper()), *_HEADER_FAMILIES}
)
_VARYING: Final = sorted(
    name for name in map(bytes.decode, VARYING) if name.startswith(CHECKED_PREFIXES)
)
_OWN_PREFIXES: Final = ("if-", "x-dynamo-", "x-riak-")

_INFORMATIONAL: Final = frozenset(
    {"x-riak-url-encoding"}
    | {
        f"x-dynamo-{name}"
        for name in (
            "clock",
            "conflict-policy",
            "epoch",
            "primaries",
            "replicas",
            "time",
            "warning",
        )
    }
)
"""Headers that ask for nothing. An application may copy them from a response."""
_DESCRIBING: Final = frozenset({"link", *_HEADER_FAMILIES})

_COMPRESSION: Final = re.compile(r"\b(?:gzip|deflate|compress|br|zstd)\b", re.IGNORECASE)
_COMPRESSED_BODY: Final = (
    "this endpoint does not support a compressed body: send it without Content-Encoding"
)
_EXPECTED_DATE: Final = "must be an HTTP date, such as Tue, 02 Oct 2007 07:00:00 GMT"
_EXPECTED_TAGS: Final = "must be * or a list of ETags in double quotes"
_CONTEXT_IN_BODY: Final = "send the context in the body's context field"
_HEADER_ADVICE: Final = {
    "x-dynamo-ttl": "to set an expiry, use the ttl_s query parameter on a write",
    "x-dynamo-context": f"send the context in {VCLOCK}, or in the context field of a JSON body",
    VCLOCK.lower(): "a context applies only to a write or delete of a key, so omit it",
    "if-modified-since": "to make a write conditional, use If-Match or If-Unmodified-Since",
    SESSION.lower(): "sessions apply only to requests for a single key",
    IDEMPOTENCY_KEY.lower(): _UNSUPPORTED_RETRY,
    **dict.fromkeys(METHOD_OVERRIDES, "remove it, and send the request with the intended method"),
    **dict.fromkeys(_DESCRIBING, "only a PUT or POST of a plain value stores such headers"),
    **dict.fromkeys(
        _PRECONDITIONS,
        "conditions apply only to a PUT, POST or DELETE of a single key under /keys/",
    ),
}


class InputFindings(NamedTuple):
    """The result of checking a request's query or headers.

    Attributes:
        rejection: the error if the request must not be carried out. It is cached, so raise a copy.
    """

    warnings: tuple[str, ...]
    rejection: BadRequest | None = None


def _rejected(reason: str) -> InputFindings:
    return InputFindings((), BadRequest(reason))


class InputChecker:
    """Checks requests against a route's parameters. The flags are properties of `HttpRoute`."""

    def __init__(
        self,
        declared: tuple[str, ...],
        *,
        writes: bool,
        deletes: bool,
        lists: bool,
        always_exists: bool,
        takes_body: bool,
    ) -> None:
        self._writes = writes
        self._deletes = deletes
        self._is_strict = writes or lists
        self._always_exists = always_exists
        self._rejects_body = self._is_strict and not takes_body
        self._parses_body = takes_body and "Content-Encoding" not in declared
        self._parameters = frozenset(filter(None, map(_QUERY_PARAMETERS.get, declared)))
        headers = (name.lower() for name in declared if name not in _QUERY_PARAMETERS)
        self._headers = {*map(_family_of, headers), _CLIENT_ID}
        self._harmless = _HARMLESS_ON_READS
        if writes:
            self._harmless = _HARMLESS_ON_KEY_WRITES if "w" in declared else _HARMLESS
        # A misspelling of these is harmless. Short names resemble too many words.
        self._dispensable = _WITHOUT_EFFECT | {
            name for name in self._harmless - self._parameters if len(name) > len("pr")
        }
        if not self._is_strict:
            self._dispensable |= {"timeout"}
        self._has_context_field = takes_body and "w" in declared and VCLOCK not in declared
        self._unused_varying = tuple(name for name in _VARYING if name not in self._headers)
        self._header_cache_key = self._check_headers  # binds the method only once
        self._query_cache_key = self._check_query

    def check(self, request: HttpRequest, query: str) -> BadRequest | None:
        """Set `request.warnings`. Returns the error with which to reject the request, if any."""
        warnings, rejection = request.derived[self._header_cache_key]
        for name in self._unused_varying:  # the header cache does not see these
            if name in request.headers:
                rejection = rejection or self._unsupported_header_error(name, request.headers)
                warnings += (_ignored_header(name),)
        if query:
            if len(query) > _CACHED_CHARS_MAX:
                found = self._check_query(query)
            else:
                found = _cached(self._query_cache_key, query)
            warnings = warnings + found.warnings
            rejection = rejection or found.rejection
        if self._rejects_body and (request.content_length or 0) > _EMPTY_BODY_BYTES:
            rejection = rejection or BadRequest(UNWANTED_BODY)
        request.warnings = () if rejection else warnings
        return rejection

    # -- headers ---------------------------------------------------------------------------------

    def _check_headers(self, headers: Headers) -> InputFindings:
        names = [name for name in map(str.lower, headers) if _is_checked(name)]
        unused = [name for name in names if _family_of(name) not in self._headers]
        used = {name: headers[name] for name in names if _family_of(name) in self._headers}
        for name in unused:
            if error := self._unsupported_header_error(name, headers):
                return InputFindings((), error)
        if self._parses_body and _COMPRESSION.search(headers.get("Content-Encoding", "")):
            return _rejected(_COMPRESSED_BODY)
        if self._writes and (reason := _why_condition_is_unusable(used)):
            return _rejected(reason)
        ignored = map(_ignored_header, unused[:_WARNED_NAMES_MAX])
        return InputFindings((*ignored, *_header_value_warnings(headers, used, self._writes)))

    def _unsupported_header_error(self, name: str, headers: Headers) -> BadRequest | None:
        """The error for a header that the route does not use; None if it is harmless."""
        family = _family_of(name)
        if name in _INFORMATIONAL:
            return None
        if family in _KNOWN_HEADERS:
            if self._is_harmless(family, headers):
                return None
            if name == ATTEMPT.lower():
                return AttemptRejected(_UNSUPPORTED_RETRY)
        elif not is_mistaken_header(name.encode("latin-1", "replace")):
            if not (self._is_strict and name.startswith(_OWN_PREFIXES)):
                return None
        elif name in _HEADER_ADVICE and not self._writes:
            return None  # a header of a response, which cannot restrict a read
        elif self._stands_for_harmless_input(name):
            return None
        advice = self._header_advice(family)
        header = printable_name(name).title()
        return BadRequest(f"this endpoint does not support the header {header}: {advice}")

    def _stands_for_harmless_input(self, name: str) -> bool:
        """Whether a read would ignore the header or parameter for which this name stands."""
        parameter = parameter_meant_by(name)
        if self._writes or parameter in self._parameters:
            return False
        if header := header_meant_by(name):
            family = _family_of(header.lower())
            return family not in self._headers and self._is_harmless(family, {})
        return parameter is not None and (parameter in self._harmless or not self._is_strict)

    def _is_harmless(self, name: str, headers: Headers) -> bool:
        """Whether the route may ignore a header that other routes use."""
        if name == SESSION.lower():
            return self._writes or not self._is_strict
        if not self._writes:
            return True
        if name in (ATTEMPT.lower(), IDEMPOTENCY_KEY.lower()):
            return headers.get(ATTEMPT) == "1"  # any later attempt is rejected
        if name == "if-modified-since":  # HTTP ignores it on a write, so it must not stand alone
            return not _PRECONDITIONS.isdisjoint(map(str.lower, headers))
        if name in _DESCRIBING:
            return self._deletes
        return self._always_exists and name == "if-match" and headers[name].strip() == "*"

    def _header_advice(self, name: str) -> str:
        meant = None if name in _KNOWN_HEADERS else header_meant_by(name)
        if self._has_context_field and VCLOCK.lower() in (name, (meant or "").lower()):
            return _CONTEXT_IN_BODY
        if name in _HEADER_ADVICE:
            return _HEADER_ADVICE[name]
        if parameter := parameter_meant_by(name):
            return f"did you mean the query parameter {parameter}?"
        return f"did you mean {meant}?" if meant else "remove it, or correct its name"

    # -- query parameters ------------------------------------------------------------------------

    def _check_query(self, query: str) -> InputFindings:
        given = parse_query(query)
        used = {name: value for name, value in given.items() if name in self._parameters}
        unused = [name for name in given if name not in used and (name or given[name])]
        if len(unused) > _UNUSED_NAMES_MAX:
            return _rejected(f"the query has {len(unused)} unknown parameters: remove them")
        for name in unused:
            if reason := self._why_not_ignorable(name[:NAME_CHARS_MAX], given):
                return _rejected(reason)
        for name, value in query_entries(query):
            if used.get(name, value) != value and name not in _REPEATABLE:
                return _rejected(f"the query has different values for {name}: send only one")
        if reason := _why_value_is_unusable(used):
            return _rejected(reason)
        ignored = map(_unused_parameter, unused[:_WARNED_NAMES_MAX])
        return InputFindings((*ignored, *_parameter_value_warnings(used)))

    def _why_not_ignorable(self, name: str, given: dict[str, str]) -> str:
        """The reason to reject a parameter that the route does not use; empty if it is harmless."""
        value = given.get(name, "")
        if self._deletes and name in _SELECTORS:
            return (
                f"a delete does not support {name}, because it cannot remove only a part of the"
                " data: write the value that should remain instead"
            )
        if name == _RIAK_DUPLICATE[0] and value == given.get(_RIAK_DUPLICATE[1]):
            return ""
        is_known = name in _QUERY_PARAMETERS.values()
        if is_known and (name in self._harmless or value == "default"):
            return ""
        has_quorum_value = _SMALL_QUORUM.fullmatch(value) is not None
        could_be_quorum = has_quorum_value and len(name) == 1 and name.isalpha()
        could_be_quorum = could_be_quorum and not self._parameters.isdisjoint(("r", "w"))
        if not could_be_quorum and _TRACKING.fullmatch(name.replace("-", "_")):
            return ""
        meant = _meant_parameter(name, self._parameters, has_quorum_value)
        header = header_meant_by(name)
        if not (is_known or header):
            resembled = meant or _meant_parameter(name, self._dispensable, False)
            if resembled in self._dispensable:
                return ""
        if header and not meant and self._stands_for_harmless_input(name):
            return ""
        if not self._is_strict:
            is_typo = meant is not None and (not is_known or name in _SYNONYMS)
            if not (is_typo or (header or "").lower() in self._headers):
                return ""
        if header == VCLOCK and self._has_context_field:
            advice = _CONTEXT_IN_BODY
        elif meant:
            advice = f"did you mean {meant}?"
        elif header:
            advice = f"did you mean the header {header}?"
        else:
            advice = f"it accepts only {', '.join(sorted(self._parameters | {'timeout'}))}"
        shown = printable_name(name) or "without a name"
        return f"this endpoint does not support the query parameter {shown}: {advice}"


checker_for = cache(InputChecker)
"""Routes with the same declaration share a checker, and therefore its cached results."""


@lru_cache(maxsize=256)
def _cached(check: Callable[[str], InputFindings], query: str) -> InputFindings:
    return check(query)


# -- headers -------------------------------------------------------------------------------------


def _is_checked(name: str) -> bool:
    if name.startswith(CHECKED_PREFIXES):
        return True
    return name not in _KNOWN_HEADERS and is_mistaken_header(name.encode("latin-1", "replace"))


def _family_of(name: str) -> str:
    return next((prefix for prefix in _HEADER_FAMILIES if name.startswith(prefix)), name)


def _ignored_header(name: str) -> str:
    return f"{WarningCode.IGNORED_HEADER}: {printable_name(name)} has no effect on this endpoint"


def _why_condition_is_unusable(used: Headers) -> str:
    """The reason to reject a write with a condition that would always hold, or an empty string."""
    is_dated = "if-unmodified-since" in used and "if-match" not in used
    if is_dated and parse_http_date_s(used["if-unmodified-since"]) is None:
        return f"If-Unmodified-Since {_EXPECTED_DATE}"
    if "if-none-match" in used and not is_etag_list(used["if-none-match"]):
        return f"If-None-Match {_EXPECTED_TAGS}"
    return ""


def _header_value_warnings(headers: Headers, used: Headers, is_write: bool) -> Iterator[str]:
    """Warnings for header values that HTTP requires a server to ignore, or to fail with 412."""
    for name in ("if-modified-since", "if-unmodified-since"):
        if name in used and parse_http_date_s(used[name]) is None:
            yield f"{WarningCode.UNKNOWN_VALUE}: {name} {_EXPECTED_DATE}"
    if "if-match" in used and not parse_condition(headers).if_match:
        yield (
            f"{WarningCode.UNKNOWN_VALUE}: if-match cannot match, because it lists no strong ETag"
            " (remove W/)"
        )
    if "if-match" in used and "if-unmodified-since" in used:
        yield (
            f"{WarningCode.IGNORED_HEADER}: if-unmodified-since has no effect together"
            " with if-match"
        )
    if "if-none-match" in used and not (is_write or has_quoted_etag(used["if-none-match"])):
        yield f"{WarningCode.UNKNOWN_VALUE}: if-none-match {_EXPECTED_TAGS}"
    if EPOCH.lower() in used and known_epoch(headers) is None:
        yield f"{WarningCode.UNKNOWN_VALUE}: {EPOCH.lower()} must be a non-negative integer"


# -- query parameters ----------------------------------------------------------------------------


def _unused_parameter(name: str) -> str:
    if name in _QUERY_PARAMETERS.values():
        return ignored_parameter(name, "on this endpoint")
    return f"{WarningCode.UNKNOWN_PARAMETER}: {printable_name(name)} has no effect"


@lru_cache(maxsize=256)
def _meant_parameter(name: str, declared: frozenset[str], has_quorum_value: bool) -> str | None:
    """The route's parameter that `name` probably stands for."""
    name = name.lower().replace("-", "_")
    if (mode := name.removesuffix("_quorum")) in _QUORUM_MODES and "sloppy_quorum" in declared:
        return _QUORUM_MODES[mode]
    if _SYNONYMS.get(name) in declared and not (name == "quorum" and "w" in declared):
        return _SYNONYMS[name]
    if meant := suggested_name(name, sorted(declared)):
        return meant
    # Short names resemble many words, so one of the quorums also needs a matching value.
    for known in sorted(declared, key=lambda known: (-len(known), known)):
        is_comparable = len(known) > len("pr") or (has_quorum_value and len(name) + len(known) > 2)
        if is_comparable and is_similar(name, known):
            return known
    return None


def _why_value_is_unusable(used: dict[str, str]) -> str:
    """The reason to reject a value that the route's handler would ignore, or an empty string."""
    for name, text in used.items():
        value = text.lower() if name in _CASE_INSENSITIVE else text
        if value == "default" or name in _CHECKED_BY_HANDLERS:
            continue
        if name in _CHOICES and value not in (*_CHOICES[name], "false"):
            expected = " or ".join(choice for choice in _CHOICES[name] if choice != "default")
        elif name == "n_val" and parse_n_val(used) is None:
            expected = "a positive integer"
        elif name == "rw" and _count_r_and_w(used) == 1:
            return "rw has no effect together with r or w: send only rw, or both r and w"
        else:
            continue
        return f'{name} query parameter must be {expected}, got "{printable_name(text)}"'
    return ""


def _count_r_and_w(used: dict[str, str]) -> int:
    return sum(used.get(name, "default") != "default" for name in ("r", "w"))


def _parameter_value_warnings(used: dict[str, str]) -> Iterator[str]:
    """Warnings for the parameters in `used`, which the route supports, if they have no effect."""
    for name, value in used.items():
        if value == "default":
            continue
        if name in _RIAK_ONLY and value.lower() != _RIAK_ONLY[name]:
            yield ignored_parameter(name, "in this store")
        elif name == "rw" and _count_r_and_w(used):
            yield ignored_parameter(name, "together with r and w")
