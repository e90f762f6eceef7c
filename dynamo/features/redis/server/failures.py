"""Translates the store's errors into error replies. Pure.

ERR outcome unknown   the command may have had an effect, or may still have one
TRYAGAIN              it had none, and may succeed later; some clients repeat it by themselves
OOM                   it had none, because nodes have no free space
NOAUTH, NOPERM        it had none; a login or a grant is missing
UNSUPPORTED           it had none; Redis may run it, but this store does not, or not at this size
any other ERR         it had none, and Redis refuses it too

The codes matter for phpredis: it returns `false` for an ERR, which applications take for an answer,
but raises an exception for other codes.
"""

from dynamo.errors import (
    BadRequest,
    DynamoError,
    InsecureConnection,
    LevelTooLow,
    NotLoggedIn,
    NotPresent,
    OutOfSpace,
    PermissionDenied,
    QuorumError,
)
from dynamo.features.redis.rules.replies import Failure, unsupported_error


def error_reply_for(error: DynamoError, *, counts_machines: bool = False) -> Failure:
    """The reply to a command that ended with `error`."""
    if isinstance(error, OutOfSpace):
        if not error.definite:
            return Failure(f"ERR outcome unknown: {error.reason}")
        # The text avoids the wording of the TRYAGAIN reply, since clients match that wording to
        # decide on a retry.
        return Failure(f"OOM {error.reason}; nothing was stored")
    message = str(error)
    if isinstance(error, QuorumError):
        message = f"too few replicas ({message}){error.reason and '; '}{error.reason}"
        if counts_machines:
            message += "; quorums count machines"
    if not error.definite:
        return Failure(f"ERR outcome unknown: {message}")
    match error:
        case NotLoggedIn():
            return Failure("NOAUTH Authentication required.")
        case InsecureConnection():
            return Failure(f"NOAUTH {message}")
        case PermissionDenied():
            return Failure(f"NOPERM {message}")
        case NotPresent():
            return Failure(f"ERR {message}")
        case BadRequest() | LevelTooLow():
            return unsupported_error(message)
    return Failure(f"TRYAGAIN the command had no effect: {message}")
