"""The errors that the client raises.

    DynamoError
    |-- ClientError
    |   |-- Conflict          unresolved siblings: see `.siblings` (definite)
    |   |-- BulkError         some of many keys failed: see `.results` and `.errors`
    |   |-- Undecodable       the bucket's codec cannot read a value: see `.value` (definite)
    |   |-- Unsupported       a node of an older release lacks expiry, sessions or data types
    |   |-- Unreachable       no connection, so nothing was sent (definite)
    |   |-- Lost              the connection ended before the answer came
    |   |-- Unavailable       the server could not do it: `status`, `acks`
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
definite. A failed write is definite only if this is certain.

If several endpoints failed, the most informative error is raised, and the others are its notes
(`__notes__`).
"""

import pickle
from typing import TYPE_CHECKING, Any

from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError

if TYPE_CHECKING:
    from dynamo.core.values import Value


class ClientError(DynamoError):
    """A request failed between this client and the cluster."""


class Conflict(ClientError):
    """There are several siblings, and the bucket has no resolver to make one value of them.

    Attributes:
        siblings: all siblings, tombstones included.
    """

    definite = True

    def __init__(self, siblings: "tuple[Value, ...]") -> None:
        super().__init__(
            f"{len(siblings)} concurrent values: look at `siblings`, or give the bucket a resolver"
        )
        self.siblings = siblings


class BulkError(ClientError):
    """At least one key of `get_many`, `put_many` or `delete_many` failed.

    It is definite only if it is certain that no key was written.

    Attributes:
        results: for each key in order, its result or its error.
        errors: the errors, by their index in `results`.
    """

    def __init__(self, results: list[Any], *, is_read: bool) -> None:
        self.results = results
        self.errors = {at: one for at, one in enumerate(results) if isinstance(one, DynamoError)}
        at, first = next(iter(self.errors.items()))
        super().__init__(f"{len(self.errors)} of {len(results)} keys failed; key {at}: {first}")
        self.definite = is_read or all(
            isinstance(one, DynamoError) and one.definite for one in results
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


class Undecodable(ClientError):
    """The bucket's codec cannot read a stored value.

    Attributes:
        value: as it is stored.
    """

    definite = True

    def __init__(self, value: "Value", reason: Exception) -> None:
        super().__init__(
            f"the bucket's codec cannot read a value of {value.content_type}: {reason}"
        )
        self.value = value


class Unsupported(ClientError):
    """A node of an older release does not know the request, or ignored a part of it."""

    def __init__(self, text: str, *, definite: bool = False) -> None:
        super().__init__(f"{text}: the node runs an older release; finish the cluster's upgrade")
        self.definite = definite


class Unreachable(ClientError):
    """The endpoint accepted no connection, so nothing was sent."""

    definite = True


class Lost(ClientError):
    """The connection ended after all or part of the request was sent, and before the answer."""

    def __init__(self, text: str, *, definite: bool) -> None:
        super().__init__(text)
        self.definite = definite


class Unavailable(ClientError):
    """The server answered that it could not do the request.

    Attributes:
        status: the HTTP status, 500 or more.
        acks: the number of replicas that acknowledged a write anyway; None if unknown.
    """

    def __init__(self, status: int, text: str, *, acks: int | None, definite: bool) -> None:
        super().__init__(f"{status}: {text}")
        self.status = status
        self.acks = acks
        self.definite = definite


class BadAnswer(ClientError):
    """The answer is malformed: the endpoint is not a node of a cluster, or has a bug."""

    def __init__(self, text: str, *, definite: bool = False) -> None:
        super().__init__(text)
        self.definite = definite


class NoAnswer(DeadlineExceeded):
    """An endpoint may have received the request and did not answer in time."""


class Refused(BadRequest):
    """The server rejected the request as invalid and did nothing.

    Attributes:
        status: the HTTP status, 400 to 499.
    """

    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status}: {text}")
        self.status = status


class ConditionFailed(Refused):
    """The key is not as a conditional write, or a write to a consistent bucket, expected."""

    def __init__(self) -> None:
        super().__init__(
            412,
            "the condition does not hold, so nothing was changed: the key has a value or a version"
            " that the write did not expect. Read it, and write with what the read shows",
        )


class Denied(Refused):
    """The request lacks a valid login (401), a grant (403) or TLS (426). Retrying does not help."""


class RateLimited(Refused):
    """The user has made too many requests, or this address has tried too many wrong passwords.

    Attributes:
        retry_after_s: how long to wait before the next request.
    """

    def __init__(self, text: str, retry_after_s: float) -> None:
        super().__init__(429, f"{text}; try again in {retry_after_s:g} s")
        self.retry_after_s = retry_after_s
