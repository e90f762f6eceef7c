"""Warns of query parameters that have no effect, such as `W=1` or `sloppy_quorum=no`. No IO.

They are not refused, because applications send cache busters, and parameters that only Riak has.
"""

from functools import lru_cache
from typing import Final
from urllib.parse import quote

from dynamo.core.support.typos import probably_meant_name
from dynamo.http.openapi.parameters import PARAMETERS
from dynamo.http.parameters import parse_query

_WARNED_PARAMETERS_MAX: Final = 8
_NAME_CHARS_MAX: Final = 40
_CACHED_CHARS_MAX: Final = 128

_KNOWN: Final = frozenset(
    name for name, parameter in PARAMETERS.items() if parameter["in"] == "query"
)
_FLAGS: Final = frozenset(
    name
    for name in _KNOWN
    if isinstance(schema := PARAMETERS[name]["schema"], dict)
    and schema.get("enum", [])[:2] == ["true", "false"]
)


def query_warnings(query: str, accepted: tuple[str, ...]) -> tuple[str, ...]:
    """The warnings for a query string, given the parameters that its route accepts."""
    return (_warnings if len(query) > _CACHED_CHARS_MAX else _warnings_cached)(query, accepted)


def _warnings(query: str, accepted: tuple[str, ...]) -> tuple[str, ...]:
    own, given = _KNOWN.intersection(accepted), parse_query(query)
    others = [name[:_NAME_CHARS_MAX] for name in given if name and name not in own]
    return (
        *filter(None, [_warning(name, own) for name in others[:_WARNED_PARAMETERS_MAX]]),
        *(
            f"unknown-value: {name} should be true or false"
            for name in sorted(own & _FLAGS)
            if given.get(name, "default") not in ("true", "false", "default")
        ),
    )


_warnings_cached = lru_cache(maxsize=256)(_warnings)


@lru_cache(maxsize=256)
def _warning(name: str, own: frozenset[str]) -> str | None:
    message = f"unknown-parameter: {quote(name, errors='replace')} has no effect"
    if meant := probably_meant_name(name, sorted(own)):
        return f"{message} (did you mean {meant}?)"
    # No warning for a parameter that other routes know: clients send the same quorums with all
    # requests, and a conditional write does use `r`.
    return None if name in _KNOWN else message
