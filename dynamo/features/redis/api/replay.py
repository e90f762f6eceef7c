"""Runs a program on several keys at the client's node, from what a transaction has read of them.

A program is synchronous, and may be a Lua script that computes its keys. So it is not paused while
a key is read. It is run again from the start whenever more is known:

1. A small key is read whole, once, and its operations are applied to a local copy.
2. A large collection is never fetched. Its coordinator tries the operations without storing them.
3. Where an outcome is not known yet, the run continues with a guess, as if the key were missing.
   One run thus finds all the keys and operations that do not depend on each other.
4. A run without a guess is final. The transaction locks the keys that it has changed, which reads
   them again. If any key has changed meanwhile, the program runs again, with a new time and seed.

For example, a script reads a set of names and deletes the key of each. Given the set, the first run
names all these keys. The second run is final, and the locks confirm it.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final, Generic, NamedTuple, TypeVar

from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.draft import Draft
from dynamo.core.datatypes.members.chunked import is_chunked
from dynamo.core.datatypes.members.queries import AtRandom
from dynamo.core.datatypes.operations import (
    READ_KEY,
    CheckVersion,
    Delete,
    Operation,
    Outcome,
    Pop,
    PushElements,
    ReadKey,
    ReadResult,
    Remove,
    Restore,
    Result,
    Script,
    changes_key,
    is_plain_set,
    repeatable_write,
)
from dynamo.core.datatypes.sorted_sets import pack_members
from dynamo.core.datatypes.update_context import UpdateContext
from dynamo.core.datatypes.versions import pack, pack_content, unpack_content
from dynamo.core.ids import Actor, Dot, Key
from dynamo.core.support.work_units import WorkCounter
from dynamo.errors import BadRequest
from dynamo.features.redis.node.script_runner import ScriptRunner
from dynamo.features.redis.rules.command import KeyAccess
from dynamo.features.redis.rules.replies import Failure
from dynamo.features.redis.rules.scripts import (
    PROGRAM_STEPS_MAX,
    ScriptInputs,
    failed_script_result,
)
from dynamo.node.transactions.attempt import NextOperations, Operations, Outcomes
from dynamo.node.transactions.queue import KEYS_MAX

OPERATIONS_MAX: Final = 2**16
WRITTEN_BYTES_MAX: Final = 64 * 2**20

RUNS_MAX: Final = 100
ALL_RUNS_STEPS_MAX: Final = 5 * PROGRAM_STEPS_MAX
"""The limits on the runs of one program that need a guess, and on the CPU time of its scripts."""

_GUESSES_MAX: Final = 4096

_T = TypeVar("_T")


class _Known(NamedTuple):
    """What has been read of one key.

    Attributes:
        packed: its encoded content, without the members of a large collection; b"" if missing.
        tried: the operations that its coordinator has tried on that content, with their outcomes.
    """

    packed: bytes
    tried: Sequence[tuple[Operation, Outcome]] = ()


class _Pushes(NamedTuple):
    """The pushes that directly follow a successful one at the same end of a list.

    Their outcomes are known in advance, so they are deferred and combined. Laravel's script
    for delayed jobs pushes once per job, and that would otherwise take most of its CPU time.

    Attributes:
        length: the length of the list before them.
    """

    at_end: bool
    length: int
    texts: list[bytes]


class _RunEnded(Exception):
    """The run has made enough guesses, or must begin again without a script that has failed."""


class ProgramReplay(Generic[_T]):
    """The `decide` function of one program's transaction.

    Attributes:
        result: what the final run has returned.
    """

    result: _T

    def __init__(
        self,
        program: Callable[[KeyAccess], _T],
        checks: Mapping[Key, CheckVersion],
        scripts: ScriptRunner,
        draw_inputs: Callable[[], ScriptInputs],
    ) -> None:
        """`checks` are those of a WATCH. Each precedes all other operations on its key."""
        self._program = program
        self._checks = checks
        self._scripts = scripts
        self._draw_inputs = draw_inputs
        self._inputs = draw_inputs()
        self._contents: dict[Key, bytes] = {}
        self._failed_scripts: dict[int, tuple[Result, list[Key]]] = {}
        self._decision = NextOperations({}, is_final=False)
        self._run_count = self._steps = 0

    def first_operations(self, key: Key) -> tuple[Operation, ...]:
        """The operations that read a key."""
        return (self._checks[key], READ_KEY) if key in self._checks else (READ_KEY,)

    def decide(self, asked: Operations, outcomes: Outcomes) -> NextOperations:
        """The operations to run next, given the outcomes of the `asked` ones."""
        known = {}
        for key, results in outcomes.items():
            (_, seen), *tried = list(zip(asked[key], results, strict=False))[key in self._checks :]
            known[key] = _Known(_packed_content(seen), tried)
        if any(self._contents.get(key, now.packed) != now.packed for key, now in known.items()):
            self._inputs = self._draw_inputs()
            self._failed_scripts.clear()
        elif self._decision.is_final:
            self._contents |= {key: now.packed for key, now in known.items()}
            return self._decision
        self._contents = {key: now.packed for key, now in known.items()}
        run = self._run(known)
        operations = {
            key: (*self.first_operations(key), *one.operations)
            for key, one in run.keys.items()
            if not run.guess_count or one.is_guessed
        }
        operations = {key: self.first_operations(key) for key in self._checks} | operations
        self._decision = NextOperations(operations, not run.guess_count, run.written_bytes)
        return self._decision

    def _run(self, known: Mapping[Key, _Known]) -> "_Run":
        while True:
            if self._run_count >= RUNS_MAX or self._steps > ALL_RUNS_STEPS_MAX:
                raise BadRequest(
                    f"the script had no effect, because it needs more than {RUNS_MAX} successive"
                    f" reads of new keys or large collections, or {ALL_RUNS_STEPS_MAX / 1e6} s of"
                    " CPU time; declare its keys in KEYS, or do less work per script"
                )
            run = _Run(known, self._inputs, self._scripts, self._failed_scripts)
            try:
                self.result = self._program(run)
            except _RunEnded:
                if not run.guess_count:
                    continue
            finally:
                self._steps += run.work.steps
            for copy in run.keys.values():
                copy.flush_pushes()
            self._run_count += bool(run.guess_count)
            return run


def _packed_content(seen: Outcome) -> bytes:
    if isinstance(seen, Result):
        return seen.packed
    return b"" if seen.found is None else pack_content(seen.found)


class _Run:
    """The `KeyAccess` of one run of a program."""

    def __init__(
        self,
        known: Mapping[Key, _Known],
        inputs: ScriptInputs,
        scripts: ScriptRunner,
        failed_scripts: dict[int, tuple[Result, list[Key]]],
    ) -> None:
        self.keys: dict[Key, _KeyCopy] = {}
        self.guess_count = self.written_bytes = 0
        self.work = WorkCounter()
        self._known = known
        self._inputs = inputs
        self._scripts = scripts
        self._failed_scripts = failed_scripts
        self._operation_count = self._script_count = 0

    def apply(self, key: Key, operation: Operation) -> Outcome:
        if type(operation) is Script:
            return self._run_script(key, operation)
        if type(operation) is CheckVersion:
            return Result()
        if (copy := self.keys.get(key)) is None:
            copy = self.keys[key] = _KeyCopy(self._known.get(key), self._inputs)
        self._operation_count += 1
        self.written_bytes += len(pack(operation)) if changes_key(operation) else 0
        if self.guess_count > _GUESSES_MAX:
            raise _RunEnded
        if not self.guess_count:
            self._require_within_limits()
        outcome = copy.apply(operation)
        self.guess_count += copy.is_guessed
        return outcome

    def _require_within_limits(self) -> None:
        for what, count, count_max in (
            ("keys", len(self.keys), KEYS_MAX),
            ("operations", self._operation_count, OPERATIONS_MAX),
            ("bytes of writes", self.written_bytes, WRITTEN_BYTES_MAX),
        ):
            if count > count_max:
                raise BadRequest(
                    f"a command, script or MULTI on several keys is limited to {count_max} {what};"
                    " it had no effect, so send the work in smaller parts"
                )

    def _run_script(self, key: Key, script: Script) -> Result:
        """A script that fails has no effect, so the program then runs again without it."""
        self._script_count += 1
        number = self._script_count
        if number in self._failed_scripts:
            result, used = self._failed_scripts[number]
            for read in used:
                self.apply(read, READ_KEY)
            return result
        inputs = self._inputs.of_script(number)
        written_bytes = self.written_bytes
        try:
            return self._scripts.run_on_keys(script, key[:2], self, inputs, self.work)
        except Failure as failure:
            result = failed_script_result(failure, script)
        if self.guess_count or self.written_bytes == written_bytes:
            return result
        self._failed_scripts[number] = result, list(self.keys)
        raise _RunEnded


class _KeyCopy:
    """One key during one run.

    Attributes:
        operations: what its coordinator must apply, or try. A small key has only those that have
            changed it, so a script that finds nothing to do writes nothing.
        is_guessed: an outcome was not known.
    """

    def __init__(self, known: _Known | None, inputs: ScriptInputs) -> None:
        self.operations: list[Operation] = []
        self.is_guessed = known is None
        self._is_unread = known is None
        self._inputs = inputs
        self._packed, self._tried = known or _Known(b"")
        self._seen: ReadResult | None = None
        self._draft: Draft | None = None
        self._pushes: _Pushes | None = None
        found = self._read().found
        self._is_large = found is not None and is_chunked(found.root)

    def apply(self, operation: Operation) -> Outcome:
        if type(operation) is not PushElements or operation.only_if is not None:
            self.flush_pushes()
            return self._apply(operation)
        pushes = self._pushes
        if pushes is not None and pushes.at_end == operation.at_end:
            pushes.texts.extend(operation.texts)
            return Result(pushes.length + len(pushes.texts))
        self.flush_pushes()
        outcome = self._apply(operation)
        if isinstance(outcome, Result) and outcome.refusal is None:
            self._pushes = _Pushes(operation.at_end, outcome.number, [])
        return outcome

    def flush_pushes(self) -> None:
        """Turn the deferred pushes into one operation."""
        pushes = self._pushes
        self._pushes = None
        if pushes is None or not pushes.texts:
            return
        combined = PushElements(tuple(pushes.texts), pushes.at_end)
        if self._is_large:
            self.operations.append(combined)
        else:
            self._write(combined)

    def _apply(self, operation: Operation) -> Outcome:
        if not self._is_large:
            return self._read() if type(operation) is ReadKey else self._write(operation)
        if not any(map(changes_key, self.operations)):
            if operation == READ_KEY:
                return self._read()
            if type(operation) in (Delete, Restore) or is_plain_set(operation):
                return self._replace(operation)
        if type(operation) is Pop and operation.kind is Kind.SET:
            return self._pop_at_random(operation.count)
        return self._try(operation)

    def _read(self) -> ReadResult:
        if self._seen is None:
            if self._draft is not None:
                content = self._draft.content
                self._packed = b"" if content is None else pack_content(content)
            found = unpack_content(self._packed) if self._packed else None
            self._seen = ReadResult(found, self._inputs.now_ms)
        return self._seen

    def _new_draft(self, packed: bytes) -> Draft:
        now_ms, _, seed = self._inputs
        context = UpdateContext(now_ms, now_ms, 0, 3, is_ordered=True)
        return Draft(unpack_content(packed) if packed else None, [], Dot(Actor(b""), seed), context)

    def _write(self, operation: Operation) -> Result:
        draft = self._draft = self._draft or self._new_draft(self._packed)
        draft.is_changed = False
        result = draft.apply(operation)
        if draft.is_changed:
            self._seen = None
            if not self._is_unread:
                self.operations.append(repeatable_write(operation, result))
        return result

    def _replace(self, operation: Operation) -> Result:
        """Replace a large collection, which makes the key a small one."""
        self._is_large = False
        self._packed = b""
        self._seen = None
        if type(operation) is not Delete:
            return self._write(operation)
        self.operations.append(operation)
        return Result(1)

    def _pop_at_random(self, count: int) -> Outcome:
        """Choose the members by a read, since each trial of a pop would choose others."""
        query = AtRandom(Kind.SET, count, False, self._inputs.seed + len(self.operations))
        selected = self._try(ReadKey(query))
        chosen = selected.selected_members(query)
        if chosen is None:
            return self._try(Pop(Kind.SET, count)) if selected.found else Result()
        if chosen.is_too_large:
            raise BadRequest("SPOP would return too many members; pop fewer at a time")
        members = dict(chosen.members)
        removed = self._try(Remove(Kind.SET, tuple(members)))
        return Result(removed.number, pack_members(Kind.SET, members))

    def _try(self, operation: Operation) -> Outcome:
        at = len(self.operations)
        self.operations.append(operation)
        tried = self._tried
        if not self.is_guessed and at < len(tried) and tried[at][0] == operation:
            return tried[at][1]
        self.is_guessed = True
        if 0 < len(tried) <= at < 2 * len(tried) and tried[-1][0] == operation:
            return tried[-1][1]  # a loop of pops then doubles its progress with each run
        return self._new_draft(b"").apply(operation)
