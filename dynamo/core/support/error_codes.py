"""The stable codes of HTTP errors, shared by the server, the client and the OpenAPI document.

A status can have several meanings, and Riak's response bodies are not meant for programs. A
released code never changes its name or its meaning.
"""

from enum import StrEnum
from typing import Final, Self

from dynamo.errors import AccessRefused, BadRequest, LevelTooLow

CLIENT_ERRORS: Final = (BadRequest, AccessRefused, LevelTooLow)
"""The exceptions that indicate a problem with a request, rather than with the cluster."""

ERROR_HEADER: Final = "X-Dynamo-Error"
EXPLANATION_HEADER: Final = "X-Dynamo-Explanation"


class ErrorCode(StrEnum):
    """An error code, with its HTTP status and its description in the reference.

    The first code of each status applies to the responses that do not specify another one.
    """

    status: int
    description: str

    def __new__(cls, code: str, status: int, description: str) -> Self:
        """Create a member whose value is `code`."""
        member = str.__new__(cls, code)
        member._value_ = code
        member.status = status
        member.description = description
        return member

    BAD_REQUEST = "bad-request", 400, "The request is malformed or invalid."
    QUORUM_TOO_LARGE = "quorum-too-large", 400, "A quorum exceeds the bucket's `n_val`."
    TOO_MANY_SIBLINGS = (
        "too-many-siblings",
        400,
        "The key's siblings would be too many or too large. Read the key, and merge them.",
    )
    UNAUTHENTICATED = "unauthenticated", 401, "The username or password is missing or incorrect."
    PERMISSION_DENIED = "permission-denied", 403, "The user lacks a required grant."
    CROSS_SITE_REQUEST = "cross-site-request", 403, "The request's origin or `Host` is not allowed."
    NO_DATATYPE = "no-datatype", 403, "The bucket type has no `datatype`. A read returns `404`."
    UNKNOWN_PATH = "unknown-path", 404, "There is no endpoint at this path."
    NOT_FOUND = "not-found", 404, "The key is missing, deleted or expired."
    UNKNOWN_SIBLING = "unknown-sibling", 404, "No sibling has this `vtag`."
    UNKNOWN_BUCKET_TYPE = (
        "unknown-bucket-type",
        404,
        "The bucket type does not exist or is not active. Setting properties returns `400`.",
    )
    UNKNOWN_USER = "unknown-user", 404, "The user does not exist."
    METHOD_NOT_ALLOWED = "method-not-allowed", 405, "The path does not support this method."
    NOT_ACCEPTABLE = "not-acceptable", 406, "The requested format is not available."
    BODY_TIMEOUT = "body-timeout", 408, "The request body did not arrive in time."
    MODIFIED = "modified", 409, "`X-Riak-If-Not-Modified` does not match the current context."
    ATTEMPT_REJECTED = "attempt-rejected", 409, "This attempt of a retryable write is not safe."
    LEVEL_TOO_LOW = "level-too-low", 409, "The request requires a higher feature level."
    SIBLINGS_REQUIRED = "siblings-required", 409, "A legacy counter requires `allow_mult`."
    TYPE_NOT_EMPTY = "type-not-empty", 409, "The bucket type to remove has keys, or is shared."
    LENGTH_REQUIRED = "length-required", 411, "An HTTP/1.0 write lacks `Content-Length`."
    CONDITION_FAILED = "condition-failed", 412, "The request's condition does not hold."
    NOT_PRESENT = "not-present", 412, "The member or field to change does not exist."
    TOO_LARGE = "too-large", 413, "The request, the object or the bulk response is too large."
    URI_TOO_LONG = "uri-too-long", 414, "The path and query string are too long."
    UNSUPPORTED_MEDIA_TYPE = "unsupported-media-type", 415, "`Content-Type` is not supported."
    IDEMPOTENCY_KEY_REUSED = "idempotency-key-reused", 422, "A different request used this key."
    TLS_REQUIRED = "tls-required", 426, "Remote authentication requires HTTPS."
    RATE_LIMITED = "rate-limited", 429, "There were too many requests or failed logins."
    HEADERS_TOO_LARGE = "headers-too-large", 431, "The request headers are too large."
    INTERNAL_ERROR = "internal-error", 500, "The node failed unexpectedly; see its log."
    NOT_IMPLEMENTED = "not-implemented", 501, "The method or transfer coding is not supported."
    UNAVAILABLE = "unavailable", 503, "The request failed for another temporary reason."
    QUORUM_NOT_MET = "quorum-not-met", 503, "Too few replicas responded."
    TIMEOUT = "timeout", 503, "The request timed out."
    DEADLINE_PASSED = "deadline-passed", 503, "The write arrived after its `X-Dynamo-Deadline`."
    OVERLOADED = "overloaded", 503, "The node has reached a load limit."
    NOT_READY = "not-ready", 503, "The node is joining, stopping or still receiving data."
    UNDECODABLE_DATA = "undecodable-data", 503, "A replica's data cannot be decoded."
    HINTS_PENDING = "hints-pending", 503, "Hinted handoff did not finish in time."
    OUT_OF_SPACE = "out-of-space", 507, "Too few replicas have free disk space."


DEFAULT_CODES: Final = {code.status: code for code in reversed(ErrorCode)}
