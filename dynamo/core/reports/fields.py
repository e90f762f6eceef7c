"""The JSON of reports, and the types of fields that several of them have.

A report is a struct. Its JSON, its schema in `/openapi.json` and the check of what a node sent all
follow from the struct and its docstring. A new field needs a default, since nodes of the
previous release do not send it.
"""

import json
from typing import Annotated

from msgspec import Meta, Struct, to_builtins

from dynamo.core.ids import Key, group_of

Whole = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Amount = Annotated[float, Meta(ge=0, le=1e18)]
"""Numbers that peers send have bounds, so that sums and ratios of them are finite."""

Digest = Annotated[str, Meta(pattern="^[0-9a-f]+$")]
PeerStatusName = Annotated[str, Meta(extra_json_schema={"enum": ["up", "suspect", "down"]})]

Name = tuple[str, str, str]
"""Bucket type, bucket and key; bytes that are not UTF-8 are surrogates."""


class KeyName(Struct, frozen=True):
    """A key's full name. Bytes that are not valid UTF-8 appear as lone surrogates."""

    bucket_type: str
    bucket: str
    key: str


class GroupName(Struct, frozen=True):
    """A key group in one bucket. Bytes that are not valid UTF-8 appear as lone surrogates."""

    bucket_type: str
    bucket: str
    group: str


def group_as_text(encoded_key: bytes) -> str | None:
    """The name of a key's group; None if its type is not grouped."""
    group = group_of(encoded_key)
    return None if group is None else group.decode("utf-8", "surrogateescape")


def key_as_text(key: Key) -> Name:
    """The parts of a key as text."""
    bucket_type, bucket, name = (part.decode("utf-8", "surrogateescape") for part in key)
    return bucket_type, bucket, name


def encode_report(report: object) -> bytes:
    """Encode a report as ASCII JSON, with bytes in base64.

    This uses `json` because key names may contain surrogates, which msgspec's encoder refuses.
    """
    return json.dumps(to_builtins(report), separators=(",", ":")).encode()
