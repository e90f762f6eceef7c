"""Parses the body of a request that sets bucket properties, and warns about ignored ones. Pure."""

import json
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final, NamedTuple

from dynamo.core.buckets.ignored_properties import why_property_is_harmless
from dynamo.core.buckets.property_rules import (
    READ_ONLY,
    coerce_properties,
    intended_property_changes,
    known_property_names,
)
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket
from dynamo.core.support.typos import suggested_name
from dynamo.core.support.warning_codes import WarningCode
from dynamo.errors import BadRequest
from dynamo.http.parameters import parse_query
from dynamo.http.reply import HttpReply, explanation_line, text_reply
from dynamo.http.warning_texts import NAME_CHARS_MAX, printable_name

_NAMES_CHECKED_MAX: Final = 16


class PropertyChanges(NamedTuple):
    """The body of a request that sets properties.

    Attributes:
        allow_unknown: the request asks to store properties with any name.
    """

    given: Mapping[str, object]
    allow_unknown: bool

    def warnings(self, bucket: Bucket, before: Mapping[str, object]) -> tuple[str, ...]:
        """A warning for each ignored property. `before` has all properties before the change."""
        return tuple(
            f"{WarningCode.IGNORED_PROPERTY}: {name} has no effect ({reason})"
            for name, reason in self._ignored(bucket, before)
        )

    def _ignored(self, bucket: Bucket, before: Mapping[str, object]) -> Iterator[tuple[str, str]]:
        for name, source in READ_ONLY.items():
            if name in self.given and self.given[name] != before.get(name):
                yield name, f"it is read-only, so set {source} instead"
        changes = intended_property_changes(coerce_properties(self.given)[0], before)
        after = {**before, **changes}
        typed = bucket.bucket_type != DEFAULT_BUCKET_TYPE
        for name in changes:
            if reason := why_property_is_harmless(name, after, typed=typed):
                yield name, reason


def parse_property_changes(body: bytes, query: str) -> PropertyChanges | None:
    """Parse a body of the form `{"props": {...}}`. Returns None if it has another form.

    The wrapper may be omitted, as on the command line, if all names are known properties.

    Raises:
        BadRequest: there are other fields next to `props`, or `allow_unknown` is not a boolean.
    """
    flag = parse_query(query).get("allow_unknown", "false").lower()
    if flag not in ("true", "false"):
        raise BadRequest("allow_unknown query parameter must be true or false")
    document = _parse_object(body)
    if document and document.keys() <= known_property_names() | READ_ONLY.keys():
        return PropertyChanges(document, flag == "true")
    given = document.pop("props", None)
    if not isinstance(given, dict) or isinstance(given.get("props"), dict):
        return None
    for name in document:
        raise BadRequest(f"{printable_name(name)} is outside props; move it inside, or remove it")
    return PropertyChanges(given, flag == "true")


def _advice_for_unwrapped_properties(body: bytes) -> str:
    """For a body that could not be parsed, the property that it probably meant, or else ""."""
    known = known_property_names()
    unknown = (name for name in _parse_object(body) if name not in known and name != "props")
    for name in islice(unknown, _NAMES_CHECKED_MAX):
        if meant := suggested_name(name[:NAME_CHARS_MAX], sorted(known)):
            return (
                f"{printable_name(name)} is not a property:"
                f' did you mean {{"props":{{"{meant}":...}}}}?'
            )
    return ""


def bad_properties_reply(expected_form: str, body: bytes) -> HttpReply:
    """The response to a body that `parse_property_changes` could not parse."""
    advice = _advice_for_unwrapped_properties(body)
    if not advice:
        return text_reply(400, expected_form)
    reply = text_reply(400, f"{expected_form.rstrip()}\n{advice}\n")
    return reply.with_lines(explanation_line(advice))


def _parse_object(body: bytes) -> dict[str, object]:
    """The JSON object in a body; empty if the body is anything else."""
    try:
        document = json.loads(body)
    except (ValueError, RecursionError):
        return {}
    return document if isinstance(document, dict) else {}
