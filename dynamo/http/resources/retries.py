"""Validates the headers of a retryable write."""

import re
from hashlib import blake2b
from typing import Final

from dynamo.api.api import Api
from dynamo.api.retries import supports_retries
from dynamo.core.retries.attempts import Attempt
from dynamo.core.retries.limits import ATTEMPTS_MAX
from dynamo.core.support.warning_codes import WarningCode
from dynamo.errors import AttemptRejected, BadRequest
from dynamo.http.paths import PathNames
from dynamo.http.render import DRAWN_BITS, random_name
from dynamo.http.request import Headers, HttpRequest
from dynamo.http.value_headers import ATTEMPT, IDEMPOTENCY_KEY, UUID_7_PATTERN

_match_key: Final = re.compile(f'("?)({UUID_7_PATTERN})\\1').fullmatch
_NUMBERS: Final = {str(number): number for number in range(1, ATTEMPTS_MAX + 1)}


def attempt_of(
    api: Api, request: HttpRequest, target: PathNames, *, is_touch: bool = False
) -> Attempt:
    """The attempt of a write that `has_attempt`. If it cannot be retried, adds a warning.

    Raises:
        BadRequest: a header is missing or malformed.
        AttemptRejected: the request is a retry of such a write.
    """
    attempt = parse_attempt(request)
    properties = api.buckets.properties(target.bucket_type, target.bucket)
    if not supports_retries(target.bucket_type, properties):
        reason = "writes to data types and Redis databases cannot be retried"
    elif is_touch and not properties.consistent:
        reason = "a touch can be retried only in a consistent bucket"
    else:
        return attempt
    if attempt.number > 1:
        raise AttemptRejected(reason)
    request.warnings += (f"{WarningCode.NOT_RETRYABLE}: {reason}",)
    return attempt


def generated_key(api: Api, attempt: Attempt | None) -> bytes:
    """The name of a new key, which is the same for all copies and attempts of a write."""
    if attempt is None:
        return random_name(api.random_bits(DRAWN_BITS)).encode()
    return random_name(int.from_bytes(blake2b(attempt.key).digest())).encode()


def only_attempt_of(request: HttpRequest) -> Attempt | None:
    """The attempt of a write that cannot be retried, but whose resent copies are recognized.

    Raises:
        BadRequest: a header is missing or malformed.
        AttemptRejected: the request is a retry.
    """
    if not request.has_attempt:
        return None
    attempt = parse_attempt(request)
    if attempt.number > 1:
        raise AttemptRejected("data type updates and bulk writes cannot be retried")
    return attempt


def parse_attempt(request: HttpRequest) -> Attempt:
    """The attempt of a request that has either header. Raises `BadRequest` if one is invalid."""
    number = request.derived[_attempt_number]
    if not number:  # a client that relies on the key alone would have its write applied twice
        raise BadRequest(
            f"{IDEMPOTENCY_KEY} requires {ATTEMPT}, which numbers the attempts from 1: send both"
            " headers, or neither"
        )
    if not (key := _idempotency_key(request.headers)):
        raise BadRequest(f"{IDEMPOTENCY_KEY} must be a version 7 UUID")
    return Attempt(key, number)


def is_rejection_definite(api: Api, request: HttpRequest) -> bool:
    """Whether no copy of a rejected request can have taken effect."""
    key = _idempotency_key(request.headers) if request.headers.get(ATTEMPT) == "1" else b""
    return bool(key) and api.retries.was_never_valid(Attempt(key, 1))


def _idempotency_key(headers: Headers) -> bytes:
    match = _match_key(headers.get(IDEMPOTENCY_KEY, ""))
    return bytes.fromhex(match[2].replace("-", "")) if match else b""


def _attempt_number(headers: Headers) -> int:
    if (text := headers.get(ATTEMPT)) is None:
        return 0
    if text not in _NUMBERS:
        raise BadRequest(f"{ATTEMPT} must be an integer from 1 to {ATTEMPTS_MAX}, got {text!a:.40}")
    return _NUMBERS[text]
