"""Retries a request whose bucket was flushed while it ran (`core/objects/generations.py`).

The flush has removed what the first attempt wrote, so no write applies twice. The second attempt is
a new `KeyRequest`, because late replies to the first attempt still use the old request's key and
state.

A write with an idempotency key is rejected instead: another copy of it may have been acknowledged
before the flush, which only its client knows.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from dynamo.core.objects.generations import GenerationRegistry
from dynamo.errors import AttemptRejected, DynamoError
from dynamo.node.requests.key_request import AnyKeyRequest, KeyRequest, WriteRequest

_FIELDS: Final = KeyRequest.__struct_fields__
_PROGRESS_FIELDS: Final = (*_FIELDS[_FIELDS.index("on_done") : _FIELDS.index("error")], "attempt")

_OnDone = Callable[[AnyKeyRequest], None]


def retry_flushed_requests(
    generations: GenerationRegistry, ending: Iterable[AnyKeyRequest]
) -> None:
    """Retry each key request whose bucket was flushed while it ran, in the emptied bucket.

    A forwarded key request is retried by the node that forwarded it.
    """
    for request in ending:
        if (
            request.on_done
            and request.forwarded is None
            and not generations.is_in_current_generation(request.encoded)
            and (
                not isinstance(request, WriteRequest)
                or request.steps.may_retry_after_flush(request)
            )
        ):
            request.on_done = partial(_retry, generations, request.on_done)


def _retry(generations: GenerationRegistry, on_done: _OnDone, first: AnyKeyRequest) -> None:
    if isinstance(first, WriteRequest) and first.fails_after_flush:
        rejection = AttemptRejected("the idempotency key may predate the bucket's last flush")
        rejection.definite = getattr(first.error, "definite", False)
        first.error = rejection
        on_done(first)
        return
    input_fields = set(first.__struct_fields__).difference(_PROGRESS_FIELDS, first.RESULT_FIELDS)
    again = type(first)(**{name: getattr(first, name) for name in input_fields})
    again.encoded = generations.encode_key(first.key)
    again.owner = first.owner
    if isinstance(again, WriteRequest):
        again.steps.rekey_after_flush(again)
    first.on_done = on_done
    again.begin(partial(_conclude, first))


def _conclude(first: AnyKeyRequest, again: AnyKeyRequest) -> None:
    if isinstance(first, WriteRequest) and isinstance(again.error, DynamoError):
        # The error is definite only if the first attempt had no effect either: clients may have
        # read its write before the flush.
        again.error.definite &= getattr(first.error, "definite", False)
    for name in first.RESULT_FIELDS:
        setattr(first, name, getattr(again, name))
    on_done = first.on_done
    first.on_done = None
    if on_done is not None:
        on_done(first)
