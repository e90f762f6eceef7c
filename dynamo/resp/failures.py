"""Translates the store's errors into error replies. Pure.

ERR outcome unknown   the command may have had an effect, or may still have one
TRYAGAIN              it had none, and may succeed later; some clients repeat it by themselves
NOAUTH, NOPERM        it had none; a login or a grant is missing
any other ERR         it had none, and would fail again
"""

from dynamo.errors import (
    BadRequest,
    DynamoError,
    InsecureConnection,
    LevelTooLow,
    NotLoggedIn,
    PermissionDenied,
    QuorumError,
)
from dynamo.resp.replies import Failure


def reply_to(error: DynamoError) -> Failure:
    """The reply to a command that ended with `error`."""
    said = str(error)
    if isinstance(error, QuorumError):
        said = f"too few replicas ({said}){error.reason and '; '}{error.reason}"
    if not error.definite:
        return Failure(f"ERR outcome unknown: {said}")
    match error:
        case NotLoggedIn():
            return Failure("NOAUTH Authentication required.")
        case InsecureConnection():
            return Failure(f"NOAUTH {said}")
        case PermissionDenied():
            return Failure(f"NOPERM {said}")
        case BadRequest() | LevelTooLow():
            return Failure(f"ERR {said}")
    return Failure(f"TRYAGAIN the command had no effect: {said}")
