"""Applies the steps of transactions at a key's coordinator, and makes other updates wait for locks.

Rule numbers refer to `../transactions/__init__.py`.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Final

from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.datatypes import locks
from dynamo.core.datatypes.operations import Lock, Refusal, ReleaseLock, SwapSlot, TakeLock
from dynamo.core.datatypes.update_context import UpdateContext
from dynamo.core.datatypes.updates import UpdateOutcome
from dynamo.core.ids import Key
from dynamo.core.versioning.siblings import Siblings
from dynamo.core.versioning.stamps import term_of
from dynamo.errors import BallotTooLow
from dynamo.node.context import NodeContext
from dynamo.node.feature import FeatureHooks
from dynamo.node.paxos.modes import UpdateMode
from dynamo.node.updates.request import AnyUpdateRequest

RETRY_S: Final = 0.1
"""A waiting update looks again after this time, in case another node has removed the lock."""

POLLING_WAITERS_MAX: Final = 4
CROWD_RETRY_S: Final = 1.0
"""Further waiters for one key look again less often, or their reads would slow down its holder."""

_SET_PAUSE_S: Final = 0.3  # a little more than the longest pause between tries

_LOCKED: Final = "the key is locked by a transaction; `dynamo status` shows if it is blocked"


class KeyLocked(BallotTooLow):
    """An update has found a lock, and has had no effect. It is retried once `released` is set."""

    def __init__(self, released: asyncio.Event) -> None:
        super().__init__(_LOCKED)
        self.released = released


class LockGuard:
    """Enforces the locks on the keys whose updates this node coordinates.

    Attributes:
        on_blocked: called each time that a lock holds up an update.
    """

    def __init__(self, ctx: NodeContext, hooks: FeatureHooks) -> None:
        self.on_blocked: Callable[[Key, Lock], None] = lambda _key, _lock: None
        self._loop = ctx.loop
        self._hooks = hooks
        self._released: dict[tuple[bytes, float], asyncio.Event] = {}  # by key and delay
        self._waiter_counts = Counter[bytes]()

    def apply_step(
        self,
        request: AnyUpdateRequest,
        state: Siblings,
        context: UpdateContext,
        apply: locks.ApplyUpdate,
    ) -> UpdateOutcome:
        """Apply an update that begins with a `TransactionStep`."""
        update = request.change
        step = update.operations[0]
        if type(step) is SwapSlot:
            return locks.swap_slot(state, step, context, apply)
        held = locks.visible_lock(state)
        if type(step) is ReleaseLock:
            if request.attempt.skips_read and not _is_own_lock(held, step, context):
                raise BallotTooLow
            outcome = locks.release_lock(state, held, update, context, apply)
            if locks.is_held_by(held, step.attempt_id):
                self._wake(request.encoded, CROWD_RETRY_S)
                self._wake(request.encoded, RETRY_S)
            return outcome
        assert type(step) is TakeLock
        if context.stamping is None:
            raise BallotTooLow("the database is not ordered at the key's coordinator")
        if held is not None and held.attempt_id != step.lock.attempt_id:
            if step.waits:
                raise self._blocked_by(request, held)
            return locks.refuse(state, update, Refusal.LOCKED)
        if request.key.bucket_type == REDIS_TYPE and locks.holds_plain_object(state):
            return locks.refuse(state, update, Refusal.WRONG_KIND)
        return locks.take_lock(state, update, context, apply, self._hooks.run_script)

    def require_unlocked(self, request: AnyUpdateRequest, state: Siblings) -> None:
        """Rule 7: raise `KeyLocked` if an update must wait. Call it if any sibling has a lock."""
        if request.mode is UpdateMode.OVERWRITE:
            self.delay_plain_set(request, locks.stored_locks(state))
        elif (held := locks.visible_lock(state)) is not None:
            raise self._blocked_by(request, held)

    def delay_plain_set(self, request: AnyUpdateRequest, found: list[Lock]) -> None:
        """Rule 8: make a plain SET retry for most of its time before it overwrites a lock.

        A lock that another SET has just replaced counts too, so that it can be taken again.
        """
        now_s = self._loop.time()
        # Another try needs up to two reads and a write, and a forwarded SET needs a reply.
        retry_s = _SET_PAUSE_S + request.attempt.round_trip_s * (4 if request.forwarded else 3)
        spare_s = max(retry_s, (request.deadline_s - now_s) / 3)
        request.defers_until_s = min(request.defers_until_s, request.deadline_s - spare_s)
        if now_s < request.defers_until_s:
            for lock in found:
                self.on_blocked(request.key, lock)
            raise BallotTooLow(_LOCKED)

    def _blocked_by(self, request: AnyUpdateRequest, held: Lock) -> KeyLocked:
        self.on_blocked(request.key, held)
        key = request.encoded
        self._waiter_counts[key] += 1
        retry_s = RETRY_S if self._waiter_counts[key] <= POLLING_WAITERS_MAX else CROWD_RETRY_S
        if (key, retry_s) not in self._released:
            self._released[key, retry_s] = asyncio.Event()
            self._loop.call_later(retry_s, self._wake, key, retry_s)
        return KeyLocked(self._released[key, retry_s])

    def _wake(self, key: bytes, retry_s: float) -> None:
        if (released := self._released.pop((key, retry_s), None)) is not None:
            released.set()
            if retry_s == RETRY_S:
                del self._waiter_counts[key]


def _is_own_lock(held: Lock | None, step: ReleaseLock, context: UpdateContext) -> bool:
    """Whether the coordinator's copy has the lock, and the current Paxos term has written it.

    No write of an object bypasses its coordinator, so a read could then find nothing newer. If
    another term has begun, the replicas refuse the write.
    """
    position = context.stamping
    if position is None or not position.base or not locks.is_held_by(held, step.attempt_id):
        return False
    return term_of(position.base) == term_of(position.stamp)
