"""The rule that only a primary can confirm that a key is missing.

Stand-ins store only what was written while the primaries were unreachable. Even their tombstones
prove nothing: a lease, or a delete with an old context, leaves one while a primary has a value.
"""

import time
from collections.abc import Awaitable, Callable
from typing import Final, Protocol, TypeVar

from dynamo.client.errors import unconfirmed_absence
from dynamo.client.options import GetOptions
from dynamo.errors import DynamoError, QuorumError

ACCEPT_STAND_INS: Final = (
    "To accept the stand-ins' answer, pass allow_partial=True (--allow-partial on the command"
    " line)."
)


class ClientRead(Protocol):
    """A `Found` or a `Fetched`."""

    @property
    def exists(self) -> bool: ...
    @property
    def reached_primary(self) -> bool: ...


_Result = TypeVar("_Result", bound=ClientRead)


def unconfirmed_miss_error() -> QuorumError:
    """Make the error for a read that accepts `allow_partial`, but was not given it."""
    error = unconfirmed_absence()
    error.add_note(ACCEPT_STAND_INS)
    return error


def _is_key_missing(result: ClientRead) -> bool:
    return not result.exists


async def read_and_confirm_miss(
    read: Callable[[GetOptions], Awaitable[_Result]],
    options: GetOptions,
    default_timeout_s: float,
    is_miss: Callable[[_Result], bool] = _is_key_missing,
) -> _Result:
    """Read a key. If only stand-ins report a miss, ask again for the answer of a primary.

    The second read waits for a slow primary, and fails over to endpoints that may reach one.

    Raises:
        QuorumError: no primary has confirmed the miss, and `options` lacks `allow_partial`.
    """
    began_s = time.monotonic()
    result = await read(options)
    if result.reached_primary or options.get("allow_partial") or not is_miss(result):
        return result
    left_s = (options.get("timeout_s") or default_timeout_s) - (time.monotonic() - began_s)
    if left_s > 0:
        try:
            result = await read({**options, "pr": 1, "timeout_s": left_s})
        except DynamoError:  # its advice would concern a `pr` that the caller has not chosen
            raise unconfirmed_miss_error() from None
    if not result.reached_primary and is_miss(result):
        raise unconfirmed_miss_error()
    return result
