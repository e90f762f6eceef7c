"""The errors that the client raises.

    DynamoError
    |-- ClientError
    |   |-- Conflict          unresolved siblings: see `.siblings` (definite)
    |   |-- BulkError         some of many keys failed: see `.results` and `.errors`
    |   |-- Undecodable       the bucket's codec cannot read a value: see `.value` (definite)
    |   |-- BucketTypeConflict  an existing bucket type has other properties (definite)
    |   |-- Unsupported       the endpoint did not confirm an expiry or a session
    |   |-- Unreachable       no connection, so nothing was sent (definite)
    |   |-- Lost              the connection ended before the answer came
    |   |-- Unavailable       the server could not do it: `status`, `acks`
    |   |   `-- RejectedAfterFreeze  the same node can accept the write if it is sent again
    |   `-- BadAnswer         the answer is malformed
    `-- RequestError          (dynamo/errors.py)
        |-- BadRequest
        |   `-- Refused       the server rejected the request: `status` (definite)
        |       |-- ConditionFailed   the key is not as the write expected: 412
        |       |-- Denied            the login, a grant or TLS is missing: 401, 403, 426
        |       `-- RateLimited       too many requests: `retry_after_s`
        |-- QuorumError       too few replicas: `needed`, `got`
        |   `-- OutOfSpace    nodes have no free space; no other endpoint is tried
        `-- DeadlineExceeded  the time ran out after `acks` replicas had acknowledged
            `-- NoAnswer      the endpoint did not answer at all

`definite` means that the request had no effect and never will have. A failed read is always
definite. A failed write is definite only if this is certain. Even `Refused` is not definite if a
proxy may have sent the request twice (docs/design/client.md).

If several endpoints failed, the most informative error is raised, and the others are its notes
(`__notes__`).
"""

import pickle
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from dynamo.errors import (
    BadRequest,
    DeadlineExceeded,
    DynamoError,
    QuorumError,
    in_plain_words,
    only_stand_ins,
)

if TYPE_CHECKING:
    from dynamo.core.values import Value


class ClientError(DynamoError):
    """The base class for connection failures, unusable responses and other client-side errors."""


class Conflict(ClientError):
    """A key has several siblings, and the bucket has no resolver to merge them.

    Attributes:
        siblings: All siblings, including tombstones.
    """

    definite = True

    def __init__(self, siblings: "tuple[Value, ...]") -> None:
        super().__init__(
            f"the key has {len(siblings)} concurrent values: inspect `siblings`, or give the bucket"
            " a resolver"
        )
        self.siblings = siblings


class BulkError(ClientError):
    """At least one key failed in `get_many`, `put_many` or `delete_many`.

    The error is `definite` only if it is certain that no key was written.

    Attributes:
        results: The result or error for each key, in the order of the request.
        errors: Maps the index of each failed key in `results` to its error.
    """

    def __init__(self, results: list[Any], *, is_read: bool) -> None:
        self.results = results
        self.errors = {
            at: result for at, result in enumerate(results) if isinstance(result, DynamoError)
        }
        at, first = next(iter(self.errors.items()))
        super().__init__(f"{len(self.errors)} of {len(results)} keys failed; key {at}: {first}")
        self.definite = is_read or all(
            isinstance(result, DynamoError) and result.definite for result in results
        )

    def __reduce__(self) -> tuple[object, ...]:
        # The error must stay picklable, even if a read's resolver or codec is a lambda.
        make, arguments, _ = super().__reduce__()
        return make, arguments, self.__dict__ | {"results": list(map(_picklable, self.results))}


def _picklable(result: Any) -> object:  # noqa: ANN401 - importing `Found` would be circular
    """A picklable form of a read's result: if necessary, without its resolver and codec."""
    try:
        pickle.dumps(result)
    except (pickle.PicklingError, AttributeError, TypeError):
        return result.as_stored()
    return result


class FieldError(ValueError):
    """The cause of an `Undecodable` error when JSON does not match a model class."""

    def __init__(self, field: str, reason: str) -> None:
        super().__init__(f"field {field!r:.200}: {reason}" if field else reason)
        self.field = field


class Undecodable(ClientError):
    """The bucket's codec cannot decode a stored value.

    Attributes:
        value: The value as it is stored.
        key: The value's key, or None if it is not known.
        field: The field that does not match the codec's class, such as `lines[0].price`, or None
            if the error is not about one field.
    """

    definite = True

    def __init__(self, value: "Value", reason: Exception, key: str | bytes | None = None) -> None:
        subject = "a value" if key is None else f"the value of key {key!r:.200}"
        super().__init__(
            f"the bucket's codec cannot read {subject} ({value.content_type}): {reason}"
        )
        self.value = value
        self.key = key
        self.field = reason.field or None if isinstance(reason, FieldError) else None


class BucketTypeConflict(ClientError):
    """`ensure_bucket_type` found an existing bucket type with different properties.

    Attributes:
        differences: Maps each differing property to its existing and its requested value.
    """

    definite = True

    def __init__(self, text: str, differences: Mapping[str, tuple[object, object]]) -> None:
        super().__init__(text)
        self.differences = differences


class Unsupported(ClientError):
    """The endpoint ignored the expiry or the session."""

    def __init__(self, text: str, *, definite: bool = False) -> None:
        super().__init__(
            f"{text}; check that the endpoint is a node, or a proxy that forwards all query"
            " parameters and X-Dynamo headers"
        )
        self.definite = definite


class Unreachable(ClientError):
    """The client could not connect, so nothing was sent."""

    definite = True


class Lost(ClientError):
    """The connection closed after the request was at least partly sent, but before the response."""

    def __init__(self, text: str, *, definite: bool) -> None:
        super().__init__(text)
        self.definite = definite


class Unavailable(ClientError):
    """The server is temporarily unable to complete the request.

    Attributes:
        status: The HTTP status, 500 or higher.
        acks: The number of replicas that acknowledged the write anyway, or None if unknown.
    """

    def __init__(self, status: int, text: str, *, acks: int | None, definite: bool) -> None:
        super().__init__(f"{status}: {text}")
        self.status = status
        self.acks = acks
        self.definite = definite


class RejectedAfterFreeze(Unavailable):
    """A node rejected a write that had been waiting while the node was frozen."""


class BadAnswer(ClientError):
    """The response is malformed. The endpoint is probably not a node of this store."""

    def __init__(self, text: str, *, definite: bool = False) -> None:
        super().__init__(text)
        self.definite = definite


class NoAnswer(DeadlineExceeded):
    """An endpoint may have received the request, but did not respond in time."""


class Refused(BadRequest):
    """The server rejected the request.

    The error is `definite`, unless a proxy may have sent the request twice.

    Attributes:
        status: The HTTP status, from 400 to 499.
    """

    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status}: {text}")
        self.status = status


class ConditionFailed(Refused):
    """The condition of a write did not hold, so the key is unchanged."""

    def __init__(self) -> None:
        super().__init__(
            412,
            "the condition does not hold, so nothing was changed: the key's current value or"
            " version is not the one that the write expected. Read the key again, and retry with"
            " its current context or ETag",
        )


class Denied(Refused):
    """The request requires valid credentials (status 401), a grant (403) or TLS (426).

    Retrying does not help.
    """


class RateLimited(Refused):
    """The user exceeded a rate limit, or this address sent too many incorrect passwords.

    Attributes:
        retry_after_s: The number of seconds to wait before the next request.
    """

    def __init__(self, text: str, retry_after_s: float) -> None:
        super().__init__(429, f"{text}; try again in {retry_after_s:g} s")
        self.retry_after_s = retry_after_s


def unconfirmed_absence(missing: str = "the key") -> QuorumError:
    """Make the error for something that only stand-ins reported as missing."""
    error = only_stand_ins(missing)
    return in_plain_words(error, error.reason.replace("; ", ": ", 1))
