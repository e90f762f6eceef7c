"""Finds the query parameters and headers of a request that its route would ignore. Pure.

Each route declares the input that it uses (`HttpRoute.parameters`), and the router checks every
request against that declaration. Other input produces a warning rather than an error, because
applications send cache busters and options that only Riak supports. The exception is input that
restricts a write: ignoring it would change data that the client meant to protect, so the request is
rejected. A precondition that cannot fail restricts nothing, and only produces a warning.

Clients repeat the same headers and queries, so the results are cached.
"""

from collections.abc import Iterator
from functools import cache, lru_cache
from typing import Final, NamedTuple, cast

from dynamo.core.support.typos import suggested_name
from dynamo.core.support.warning_codes import WarningCode
from dynamo.http.epoch_header import EPOCH, known_epoch
from dynamo.http.header_cache import CHECKED_PREFIXES, VARYING
from dynamo.http.negotiation import has_quoted_etag, parse_condition, parse_http_date_s
from dynamo.http.openapi.parameters import PARAMETERS, PRECONDITIONS
from dynamo.http.parameters import BOOLEAN_PARAMETERS, parse_n_val, parse_query, query_entries
from dynamo.http.request import Headers, HttpRequest
from dynamo.http.value_headers import ATTEMPT
from dynamo.http.warning_texts import NAME_CHARS_MAX, ignored_parameter, printable_name

UNSUPPORTED_RETRY: Final = "only writes of a single key under /keys/ can be retried"

_WARNED_NAMES_MAX: Final = 8
_CACHED_CHARS_MAX: Final = 128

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
_CASE_INSENSITIVE: Final = frozenset(
    {*BOOLEAN_PARAMETERS, "allow_partial", "pagination_sort", "return_terms", "sloppy_quorum"}
)
_SELECTORS: Final = ("vtag", "member", "prefix")
"""Query parameters that select a part of the data. A delete would remove all of it."""

_RIAK_ONLY: Final = {"asis": "false", "sync_on_write": "backend"}
"""Parameters that are validated for Riak's clients, with the only value that applies here."""

_CLIENT_ID: Final = "x-riak-clientid"  # Riak's clients always send it, and Riak ignores it too
_HEADER_FAMILIES: Final = ("x-riak-meta-", "x-riak-index-")
_PRECONDITIONS: Final = frozenset(name.lower() for name in PRECONDITIONS)
_VARYING: Final = sorted(
    name for name in map(bytes.decode, VARYING) if name.startswith(CHECKED_PREFIXES)
)
_EXPECTED_DATE: Final = "must be an HTTP date, such as Tue, 02 Oct 2007 07:00:00 GMT"
_HEADER_ADVICE: Final = {
    "x-dynamo-ttl": "to set an expiry, use the ttl_s query parameter on a write"
}
_QUORUM_MODES: Final = {"strict": "sloppy_quorum=false", "sloppy": "sloppy_quorum=true"}
"""The commands' names for the quorum modes, and the query that selects each."""


class Findings(NamedTuple):
    """The result of checking a request's query or headers.

    Attributes:
        rejection: why the request must not be carried out; empty if it may be.
    """

    warnings: tuple[str, ...]
    rejection: str


class InputChecker:
    """Checks requests against a route's parameters. The flags are properties of `HttpRoute`."""

    def __init__(
        self, declared: tuple[str, ...], *, writes: bool, deletes: bool, always_exists: bool
    ) -> None:
        self._writes = writes
        self._always_exists = always_exists
        self._deletes = deletes
        self._parameters = frozenset(filter(None, map(_QUERY_PARAMETERS.get, declared)))
        self._headers = {_family_of(name.lower()) for name in declared} | {_CLIENT_ID}
        self._unused_varying = tuple(name for name in _VARYING if name not in self._headers)
        self._header_cache_key = self._check_headers  # binds the method only once

    def check(self, request: HttpRequest, query: str) -> str:
        """Set `request.warnings`. Returns the reason to reject the request, or an empty string."""
        warnings, rejection = request.derived[self._header_cache_key]
        for name in self._unused_varying:  # the header cache does not see these
            if name in request.headers:
                warnings += (_ignored_header(name),)
        if query:
            find = _check_query if len(query) > _CACHED_CHARS_MAX else _check_query_cached
            found = find(query, self._deletes, self._parameters)
            warnings = warnings + found.warnings
            rejection = rejection or found.rejection
        request.warnings = warnings
        return rejection

    def _check_headers(self, headers: Headers) -> Findings:
        names = [name for name in map(str.lower, headers) if name.startswith(CHECKED_PREFIXES)]
        unused = [name for name in names if _family_of(name) not in self._headers]
        unsupported = sorted(name for name in unused if self._restricts_write(name, headers[name]))
        if unsupported:
            return Findings(
                (),
                f"this endpoint does not support {unsupported[0].title()}: conditions apply only to"
                " a PUT, POST or DELETE of a single key under /keys/",
            )
        if self._writes and ATTEMPT.lower() in unused and headers[ATTEMPT] != "1":
            return Findings((), UNSUPPORTED_RETRY)
        used = {name: headers[name] for name in names if _family_of(name) in self._headers}
        date = "" if "if-match" in used else used.get("if-unmodified-since", "")
        if self._restricts_write("if-unmodified-since", date) and parse_http_date_s(date) is None:
            return Findings((), f"If-Unmodified-Since {_EXPECTED_DATE}")
        ignored = map(_ignored_header, unused[:_WARNED_NAMES_MAX])
        unusable = _header_value_warnings(headers, used, is_write=self._writes)
        return Findings((*ignored, *unusable), "")

    def _restricts_write(self, name: str, text: str) -> bool:
        """Whether a header is a precondition that could prevent this route from changing data."""
        if not (self._writes and name in _PRECONDITIONS and text.strip()):
            return False
        return not (self._always_exists and name == "if-match" and text.strip() == "*")


checker_for = cache(InputChecker)
"""Routes with the same declaration share a checker, and therefore its cached results."""


# -- headers -------------------------------------------------------------------------------------


def _family_of(name: str) -> str:
    return next((prefix for prefix in _HEADER_FAMILIES if name.startswith(prefix)), name)


def _ignored_header(name: str) -> str:
    message = f"{WarningCode.IGNORED_HEADER}: {printable_name(name)} has no effect on this endpoint"
    return f"{message} ({_HEADER_ADVICE[name]})" if name in _HEADER_ADVICE else message


def _header_value_warnings(headers: Headers, used: Headers, *, is_write: bool) -> Iterator[str]:
    """Warnings for the headers in `used`, which the route supports, with unusable values."""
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
    if "if-none-match" in used and not (
        parse_condition(headers).if_none_match
        if is_write
        else has_quoted_etag(used["if-none-match"])
    ):
        yield (
            f"{WarningCode.UNKNOWN_VALUE}: if-none-match must be * or a list of ETags"
            " in double quotes"
        )
    if EPOCH.lower() in used and known_epoch(headers) is None:
        yield f"{WarningCode.UNKNOWN_VALUE}: {EPOCH.lower()} must be a non-negative integer"


# -- query parameters ----------------------------------------------------------------------------


def _check_query(query: str, deletes: bool, declared: frozenset[str]) -> Findings:
    given = parse_query(query)
    if deletes and (selectors := [name for name in _SELECTORS if name in given]):
        return Findings(
            (),
            f"a delete does not support {selectors[0]}, because it cannot remove only a part of the"
            " data: write the value that should remain instead",
        )
    unused = [name[:NAME_CHARS_MAX] for name in given if name and name not in declared]
    used = {name: value for name, value in given.items() if name in declared}
    repeated = {name for name, value in query_entries(query) if used.get(name, value) != value}
    warnings = (
        *(_unused_parameter(name, declared) for name in unused[:_WARNED_NAMES_MAX]),
        *(
            f"{WarningCode.REPEATED_PARAMETER}: only one value of {name} is used"
            for name in sorted(repeated - {"key", "member"})
        ),
        *_parameter_value_warnings(used),
    )
    return Findings(warnings, "")


_check_query_cached = lru_cache(maxsize=256)(_check_query)


@lru_cache(maxsize=256)
def _unused_parameter(name: str, declared: frozenset[str]) -> str:
    if name in _QUERY_PARAMETERS.values():
        message = ignored_parameter(name, "on this endpoint")
    else:
        message = f"{WarningCode.UNKNOWN_PARAMETER}: {printable_name(name)} has no effect"
    meant = suggested_name(name, sorted(declared))
    mode = name.lower().replace("-", "_").removesuffix("_quorum")
    if mode in _QUORUM_MODES and "sloppy_quorum" in declared:
        meant = _QUORUM_MODES[mode]
    return f"{message} (did you mean {meant}?)" if meant else message


def _parameter_value_warnings(used: dict[str, str]) -> Iterator[str]:
    """Warnings for the parameters in `used`, which the route supports, if a value is unusable."""
    for name, text in used.items():
        value = text.lower() if name in _CASE_INSENSITIVE else text
        if value == "default":
            continue
        if name in _RIAK_ONLY:
            if value.lower() != _RIAK_ONLY[name]:
                yield ignored_parameter(name, "in this store")
        elif name in _CHOICES and value not in (*_CHOICES[name], "false"):
            choices = " or ".join(choice for choice in _CHOICES[name] if choice != "default")
            yield f"{WarningCode.UNKNOWN_VALUE}: {name} should be {choices}"
        elif name == "n_val" and parse_n_val(used) is None:
            yield f"{WarningCode.UNKNOWN_VALUE}: n_val should be a positive integer"
        elif name == "rw" and any(used.get(other, "default") != "default" for other in "rw"):
            yield ignored_parameter(name, "together with r or w")
