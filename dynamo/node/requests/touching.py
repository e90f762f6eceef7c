"""Touches a key: reads it, and has a primary write the touch (`core/touches.py`)."""

import asyncio
from collections.abc import Callable
from typing import Final

from dynamo.core.conflicts import visible_values
from dynamo.core.datatypes.join import holds_datatype
from dynamo.core.datatypes.operations import Update, touch_from_now
from dynamo.core.ids import Key
from dynamo.core.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.session_tokens import Session
from dynamo.core.siblings import Siblings
from dynamo.core.touches import touch_until
from dynamo.errors import NotReady
from dynamo.node.requests.coordinator import Coordinator
from dynamo.node.requests.tracing import Trace

PAUSES_S: Final = (0.005, 0.03, 0.2)
"""Before further tries. A coordinator that lacks the value gets it from the write that is on its
way, or from the repair that follows the touch's read."""


async def touch(
    coordinator: Coordinator,
    cluster_ms: Callable[[], int],
    key: Key,
    expires_at_ms: int | None,
    quorums: tuple[ReadQuorum, WriteQuorum],
    conflicts: Conflicts,
    *,
    timeout_s: float,
    trace: Trace | None = None,
    session: Session | None = None,
) -> bool:
    """Let the values of a key expire at another instant; None: never. False if it has none.

    Raises:
        NotReady: no primary that can be reached holds the key's newest value; definite.
        RequestError: as for `Coordinator.get` and `Coordinator.put`.
    """
    clock_s = asyncio.get_running_loop().time
    deadline_s = clock_s() + timeout_s
    read, write = quorums
    pauses_s, update = list(PAUSES_S), Update((touch_from_now(expires_at_ms, cluster_ms()),))
    while True:
        state = await coordinator.get(
            key, read, timeout_s=deadline_s - clock_s(), trace=trace, session=session
        )
        now_ms = cluster_ms()
        if not any(value.is_alive(now_ms) for _, value in visible_values(state, conflicts)):
            return False
        if holds_datatype(state):  # an update would replace the dots that a touch names
            left_s = max(deadline_s - clock_s(), 0.0)
            _, [result], _ = await coordinator.update(
                key, update, read, write, timeout_s=left_s, trace=trace, session=session
            )
            if result.refusal is None:
                return bool(result.number)
        try:
            written = await coordinator.put(
                key,
                touch_until(expires_at_ms),
                state.context(),
                write,
                conflicts,
                timeout_s=max(deadline_s - clock_s(), 0.0),
                return_state=True,
                trace=trace,
                session=session,
            )
        except NotReady:
            if not pauses_s or clock_s() + pauses_s[0] >= deadline_s:
                raise
            await asyncio.sleep(pauses_s.pop(0))
        else:
            assert written.state is not None, "it was asked for"
            return _has(written.state, conflicts, expires_at_ms)


def _has(state: Siblings, conflicts: Conflicts, expires_at_ms: int | None) -> bool:
    """Whether a value got the instant. It may have been deleted or expired since the read."""
    return any(
        not value.deleted and value.expires_at_ms == expires_at_ms
        for _, value in visible_values(state, conflicts)
    )
