"""JSON in gossip records, size-limited and strictly parsed so that all nodes decode it alike."""

import json
import math
from collections.abc import Mapping
from typing import NoReturn

from dynamo.errors import BadRequest, CodecError

BODY_BYTES_MAX = 64 * 1024


def to_json_text(json_value: object) -> bytes:
    """Serialize a value as JSON.

    Raises:
        BadRequest: the value cannot be written as JSON.
    """
    try:
        return json.dumps(json_value, allow_nan=False, separators=(",", ":")).encode()
    except (ValueError, RecursionError) as error:
        raise BadRequest(f"cannot encode as JSON: {error}") from error


def encode_gossip_record_body(document: Mapping[str, object], what: str) -> bytes:
    """Encode a JSON object as a gossip record body. `what` is the object's name in error messages.

    Raises:
        BadRequest: it is too large, or cannot be written as JSON.
    """
    body = to_json_text(document)
    if len(body) > BODY_BYTES_MAX:
        raise BadRequest(f"{what} must be at most {BODY_BYTES_MAX} bytes, got {len(body)}")
    return body


def decode_gossip_record_body(body: bytes, bytes_max: int = BODY_BYTES_MAX) -> dict[str, object]:
    """The inverse of `encode_gossip_record_body`.

    Raises:
        CodecError: not a JSON object, or too large.
    """
    if len(body) > bytes_max:
        raise CodecError(f"gossiped record body must be at most {bytes_max} bytes, got {len(body)}")
    try:
        document = json.loads(body, parse_constant=_reject_number, parse_float=_parse_finite)
    except (ValueError, RecursionError) as error:
        raise CodecError(f"invalid JSON: {error}") from error
    if not isinstance(document, dict):
        raise CodecError("expected a JSON object")
    return document


def _parse_finite(text: str) -> float:
    number = float(text)
    return number if math.isfinite(number) else _reject_number(text)


def _reject_number(text: str) -> NoReturn:
    raise ValueError(f"{text} is not valid JSON")
