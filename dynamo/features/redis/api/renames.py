"""RENAME: give the new key the content and expiry of the old key, and delete the old key.

In an ordered database, it is a transaction. In a merging database, it copies the key and then
deletes it.
"""

import asyncio
from collections.abc import Sequence

from dynamo.api.memory.answers import AnswerMemoryReservation
from dynamo.core.datatypes.content import Content, Kind
from dynamo.core.datatypes.members.queries import EVERY_MEMBER, TOO_MANY
from dynamo.core.datatypes.operations import READ_KEY, Delete, Operation, Outcome, ReadKey, Restore
from dynamo.core.ids import Key
from dynamo.core.objects.generations import GenerationRegistry
from dynamo.errors import BadRequest, DynamoError, NotPresent, OutcomeUnknown
from dynamo.features.redis.api.operations import OperationRunner, combined_error_of
from dynamo.node.extensions.transactions.attempt import Operations, Outcomes


class RenameCommand:
    """Runs one RENAME command, with one deadline for all its steps."""

    def __init__(
        self,
        operations: OperationRunner,
        generations: GenerationRegistry,
        timeout_s: float,
        memory: AnswerMemoryReservation,
    ) -> None:
        self._generations = generations
        self._operations = operations
        self._memory = memory
        self._clock_s = asyncio.get_running_loop().time
        self._deadline_s = self._clock_s() + timeout_s

    async def run(self, old: Key, new: Key) -> None:
        """Rename a key. Raises `NotPresent` if it is missing."""
        is_copied = False
        try:
            if old == new:
                _require_found(*await self._apply(old, READ_KEY))
            elif self._operations.has_transactions(old[:2]):
                await self._run_atomic(old, new)
            else:
                [seen] = await self._apply(old, ReadKey(EVERY_MEMBER))
                await self._apply(new, Restore(_content_to_copy(seen)))
                is_copied = True
                await self._apply(old, Delete())
        except DynamoError as error:
            if not is_copied:
                raise
            raise OutcomeUnknown(
                "the new key was written, but the old key may still exist; repeat the RENAME to"
                f" complete it: {error}"
            ) from error

    async def _run_atomic(self, old: Key, new: Key) -> None:
        def decide(outcomes: Outcomes) -> Operations:
            return {new: [Restore(_content_to_copy(outcomes[old][0]))]}

        operations: Operations = {old: [ReadKey(EVERY_MEMBER), Delete()], new: []}
        while True:
            encoded = self._generations.encode_key(old)
            left_s = self._deadline_s - self._clock_s()
            try:
                await self._operations.run_atomic(operations, left_s, self._memory, decide=decide)
                return
            except DynamoError as error:
                # A step that copies a flushed value cannot be retried alone, so start again.
                if not error.definite or self._generations.is_in_current_generation(encoded):
                    raise
            self._memory.release()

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
