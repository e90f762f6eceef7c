"""Reads and updates of many keys: in order for each key, side by side for different ones."""

import asyncio
from collections.abc import Sequence
from typing import Final, TypeAlias

from dynamo.api.admission import Admission
from dynamo.api.answer_memory import AnswerMemory
from dynamo.api.datatypes import Datatypes
from dynamo.api.objects import Objects
from dynamo.api.pace import Pace
from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.datatypes.content import Content, Kind, Text
from dynamo.core.datatypes.operations import LOOK, Operation, Outcome, Result, Seen, Update
from dynamo.core.ids import Key
from dynamo.errors import DeadlineExceeded, DynamoError, OutcomeUnknown, Overloaded

AT_ONCE_MAX: Final = 64
"""Keys of one batch that are worked on side by side, or read as one page."""

_MEMBER_BYTES: Final = 256  # of a decoded member or field, besides its name and text
_JOB_STEPS: Final = 64

Job: TypeAlias = tuple[Key, Sequence[Operation]]
"""One update of a key, or one read if all its operations are `LOOK`."""


Done: TypeAlias = Sequence[Outcome] | DynamoError
"""What became of a job: an outcome for each operation, or its error."""


class Batches:
    """Runs batches of jobs. Each key at work counts as one request for admission."""

    def __init__(self, objects: Objects, datatypes: Datatypes, admission: Admission) -> None:
        self._objects = objects
        self._datatypes = datatypes
        self._admission = admission
        self._clock_s = asyncio.get_running_loop().time

    async def run(
        self, jobs: Sequence[Job], timeout_s: float, memory: AnswerMemory | None
    ) -> list[Done]:
        """Run all jobs, also if some fail. An overloaded node begins none of them.

        Args:
            jobs: those for one key are run in this order.
            timeout_s: for all together. A job that has not begun by then fails definitely.
            memory: is charged with what the jobs find; None if they find nothing.
        """
        admission, deadline_s = self._admission, self._clock_s() + timeout_s
        if admission.is_closed:
            return [Overloaded("this node has too many requests in flight")] * len(jobs)
        if len(jobs) == 1:
            return [await self._run(*jobs[0], timeout_s, memory)]
        places: dict[Key, list[int]] = {}
        for place, (key, _) in enumerate(jobs):
            places.setdefault(key, []).append(place)
        done: list[Done] = [()] * len(jobs)
        pace = Pace()  # a replica on this node answers without a pause

        def finish(served: list[int], result: Done) -> None:
            """Reads of one key that follow each other share what the first has found."""
            pace.steps += _steps(result)
            done[served[0]] = result
            for place in served[1:]:
                looks = len(jobs[place][1])
                done[place] = result if isinstance(result, DynamoError) else [result[0]] * looks

        reads = [key for key, lane in places.items() if all(is_read(jobs[at][1]) for at in lane)]
        for start in range(0, len(reads) - 1, AT_ONCE_MAX):
            await pace.pause()
            page = await self._read_page(reads[start : start + AT_ONCE_MAX], deadline_s)
            for key, content in page.items():
                lane = places.pop(key)
                finish(lane, _seen(content, len(jobs[lane[0]][1]), memory))
        lanes = iter(places.values())  # each worker takes the next one

        async def work(*, is_first: bool) -> None:
            for lane in lanes if is_first or not admission.is_closed else ():
                for served in _served_together(lane, jobs):
                    await pace.pause()
                    left_s = deadline_s - self._clock_s()
                    finish(served, await self._run(*jobs[served[0]], left_s, memory))

        async with asyncio.TaskGroup() as group:
            for _ in range(min(len(places), AT_ONCE_MAX) - 1):
                group.create_task(work(is_first=False))
            await work(is_first=True)
        return done

    async def _read_page(self, keys: list[Key], until_s: float) -> dict[Key, Content | None]:
        """What it leaves, the jobs read alone, and each finds its own error."""
        self._admission.begin()
        try:
            return await self._objects.contents(keys, until_s)
        except DynamoError:
            return {}
        finally:
            self._admission.end()

    async def _run(
        self,
        key: Key,
        operations: Sequence[Operation],
        timeout_s: float,
        memory: AnswerMemory | None,
    ) -> Done:
        if timeout_s <= 0:
            return DeadlineExceeded(definite=True)
        self._admission.begin()
        try:
            if not is_read(operations):
                return await self._update(key, Update(tuple(operations)), timeout_s, memory)
            return _seen(await self._objects.content(key, timeout_s), len(operations), memory)
        except DynamoError as error:
            return error.with_traceback(None)  # whose frames hold the value
        finally:
            self._admission.end()

    async def _update(
        self, key: Key, update: Update, timeout_s: float, memory: AnswerMemory | None
    ) -> list[Result]:
        results = await self._datatypes.update(key, update, NO_OPTIONS, timeout_s)
        if memory is not None and (size_bytes := sum([len(one.packed) for one in results])):
            try:
                memory.add(size_bytes)
            except DynamoError as error:
                raise OutcomeUnknown(f"the update was stored, but {error}") from error
        return results


def _served_together(lane: list[int], jobs: Sequence[Job]) -> list[list[int]]:
    """The places of one key's jobs: each update alone, and the reads between them together."""
    groups: list[list[int]] = []
    was_read = False
    for place in lane:
        reads = is_read(jobs[place][1])
        if not (reads and was_read):
            groups.append([])
        groups[-1].append(place)
        was_read = reads
    return groups


def _steps(done: Done) -> int:
    seen = None if isinstance(done, DynamoError) else done[0]
    if isinstance(seen, Seen) and seen.found is not None:
        return _JOB_STEPS + len(seen.found.root.children)
    return _JOB_STEPS


def _seen(content: Content | None, looks: int, memory: AnswerMemory | None) -> Done:
    try:
        if memory is not None and content is not None:
            memory.add(_size_bytes(content))
    except DynamoError as error:
        return error.with_traceback(None)
    return [Seen(content)] * looks


def is_read(operations: Sequence[Operation]) -> bool:
    """Whether a job with these operations is a read."""
    return operations.count(LOOK) == len(operations)


def failure_of(jobs: Sequence[Job], done: Sequence[Done]) -> DynamoError | None:
    """The error of jobs that a client takes for one request; None if all succeeded.

    It is definite only if none of the jobs can have had an effect.
    """
    errors = [one for one in done if isinstance(one, DynamoError)]
    if not errors:
        return None
    updates = [one for job, one in zip(jobs, done, strict=True) if not is_read(job[1])]
    doubts = [one for one in updates if isinstance(one, DynamoError) and not one.definite]
    if doubts:
        return doubts[0]
    if not all(isinstance(one, DynamoError) for one in updates):
        return OutcomeUnknown(f"some keys were written, and {len(errors)} failed: {errors[0]}")
    errors[0].definite = True
    return errors[0]


def _size_bytes(content: Content) -> int:
    if content.kind is Kind.STRING:
        return sum([len(entry.text) for entry in content.root.entries if isinstance(entry, Text)])
    children = content.root.children
    return sum([len(name) + len(child.text) + _MEMBER_BYTES for name, child in children.items()])
