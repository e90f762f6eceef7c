"""RENAME: read the old key, write its content and expiry to the new key, and delete the old key.

In an ordered (linearizable) Redis database, it takes effect at one point in the write order of each
of the two keys:

1. It deletes only the version that it has copied, as an EXEC after WATCH would.
2. Other updates of the old key wait meanwhile (`node/extensions/paxos/rename_locks.py`). A plain
   SET does not wait. It is ordered after the RENAME, which then has nothing left to delete.
3. If the old key has changed anyway, the RENAME starts again. It overwrites its first copy only if
   nobody has changed the new key. Otherwise a list element could be popped from both copies.
4. It writes only if the bucket has not been flushed since its read (`core/objects/generations.py`).
   So if a FLUSHDB empties the bucket meanwhile, the RENAME is ordered before the FLUSHDB.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from dynamo.api.memory.answers import AnswerMemoryReservation
from dynamo.api.operations import OperationRunner, combined_error_of
from dynamo.core.datatypes.content import Content, Kind
from dynamo.core.datatypes.members.queries import EVERY_MEMBER, TOO_MANY
from dynamo.core.datatypes.operations import (
    READ_KEY,
    CheckVersion,
    Delete,
    Operation,
    Outcome,
    ReadKey,
    RenameLock,
    Restore,
)
from dynamo.core.ids import Key
from dynamo.errors import BadRequest, DynamoError, NotPresent, OutcomeUnknown
from dynamo.node.node import Node


class RenameCommand:
    """Runs one RENAME command, with one deadline for all its steps."""

    def __init__(
        self,
        node: Node,
        operations: OperationRunner,
        timeout_s: float,
        memory: AnswerMemoryReservation,
    ) -> None:
        self._node = node
        self._operations = operations
        self._memory = memory
        self._clock_s = asyncio.get_running_loop().time
        self._deadline_s = self._clock_s() + timeout_s
        # The new key's version after the copy; None until the new key is written.
        self._copy_version: int | None = None

    async def run(self, old: Key, new: Key) -> None:
        """Rename a key. Raises `NotPresent` if it is missing."""
        node = self._node
        try:
            if old == new:
                _require_found(*await self._apply(old, READ_KEY))
            elif old[:2] in node.modes.ordered:
                await self._run_ordered(old, new, holder=node.ctx.rng.getrandbits(62))
            else:
                [seen] = await self._apply(old, ReadKey(EVERY_MEMBER))
                await self._apply(new, Restore(_content_to_copy(seen)))
                self._copy_version = 0
                await self._apply(old, Delete())
        except DynamoError as error:
            if self._copy_version is None:
                raise
            raise OutcomeUnknown(
                "the new key was written, but the old key may still exist; repeat the RENAME to"
                f" complete it: {error}"
            ) from error

    async def _run_ordered(self, old: Key, new: Key, holder: int) -> None:
        generations = self._node.view.generations
        encoded = generations.encode_key(old)
        while True:
            version, seen = await self._apply(old, RenameLock(None, holder), ReadKey(EVERY_MEMBER))
            if self._copy_version is None and not generations.is_in_current_generation(encoded):
                # A FLUSHDB has run, and the read may be from before or after it: read again.
                encoded = generations.encode_key(old)
                continue
            found = _require_found(seen)
            release = RenameLock(version.number, holder)
            try:
                await self._copy(new, _content_to_copy(seen), encoded)
            except DynamoError:
                with suppress(DynamoError):
                    await self._apply(old, release)
                if generations.is_in_current_generation(encoded):
                    raise
                return
            _, deleted = await self._apply(old, release, Delete())
            if deleted.refusal is None or not generations.is_in_current_generation(encoded):
                return
            if found.expiry_ms <= self._node.time.now_ms():
                _, left = await self._apply(old, CheckVersion(), READ_KEY)
                if left.found is None:  # both keys have expired
                    return
            self._memory.release()

    async def _copy(self, new: Key, content: Content, encoded_old: bytes) -> None:
        if not self._node.view.generations.is_in_current_generation(encoded_old):
            return
        unchanged = CheckVersion(self._copy_version)
        *_, after = await self._apply(new, unchanged, Restore(content), CheckVersion())
        if after.refusal is not None:
            raise OutcomeUnknown("both keys were modified concurrently by other clients")
        self._copy_version = after.number

    async def _apply(self, key: Key, *operations: Operation) -> Sequence[Outcome]:
        steps = [(key, operations)]
        left_s = self._deadline_s - self._clock_s()
        [done] = await self._operations.run(steps, left_s, self._memory)
        if isinstance(done, DynamoError):
            raise combined_error_of(steps, [done]) or done
        return done


def _require_found(seen: Outcome) -> Content:
    if (found := seen.found) is None:
        raise NotPresent("no such key")
    return found


def _content_to_copy(seen: Outcome) -> Content:
    found = _require_found(seen)
    selected = seen.selected_members(EVERY_MEMBER)
    if found.kind is Kind.OBJECT:
        raise BadRequest("the key holds a plain object, which cannot be renamed")
    if selected is not None and selected.is_too_large:
        raise BadRequest(f"RENAME copies the key, and {TOO_MANY}; copy it in pages instead")
    return found if selected is None else selected.content_with_selected(found)
