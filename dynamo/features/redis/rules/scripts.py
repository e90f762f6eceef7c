"""Runs the commands of a Lua script.

A script on several keys is a part of a `Program`. One with a single declared key runs at that key's
coordinator, where its commands change a working copy, which is stored as one write. If it names
another key after all, it ends without effect, and becomes a program.

In an ordered (linearizable) Redis database, a script on one key is one linearizable update, and
needs no further rules. In a merging (eventually consistent) database, its guarantee is inferred
from the operations that it performs:

1. The first operation cannot depend on the key's content, so it acts as a plain command.
2. Increments and expiries commute. A script that does nothing else merges like a counter update. If
   it began with an increment, this still holds if it reads the TTL or the string, since that tells
   it nothing new.
3. Any other change may depend on what it has read, so the script has *decided*. Among concurrent
   updates of that kind only one wins, as with SET NX: the strings that they assign are stored as
   *claims* (conditional writes). So a loser's strings never replace the winner's.
4. If competing claims are all unconfirmed, any of them may still win, whichever is visible. A
   script that replaced them would remove the winner. So it is refused until one claim is confirmed
   or all have lost. Claims of other regions do not compete.

A loser's other changes take effect. They remove or extend only the entries that it has read,
because a delete spares unseen dots, and an expiry applies only to the incarnation (lifetime) of the
key in which it was set.
"""

import hashlib
import zlib
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol, TypeAlias

from dynamo.core.datatypes.draft import Draft
from dynamo.core.datatypes.members.chunked import children_with_possible_claims
from dynamo.core.datatypes.operations import (
    NEEDS_ORDER,
    AddInteger,
    AddScores,
    Operation,
    Outcome,
    ReadKey,
    ReadResult,
    Refusal,
    Result,
    Script,
    Touch,
    allows_only_one_winner,
    is_list_push,
    repeatable_write,
)
from dynamo.core.datatypes.updates import CLAIMED_MS, SETTLED_MS
from dynamo.core.ids import Key, check_key
from dynamo.core.support.work_units import WorkCounter
from dynamo.core.users.permissions import Permission
from dynamo.errors import BadRequest, ScriptNeedsKeys
from dynamo.features.redis.rules.channels import ClusterSubscriptions, ScriptChannels
from dynamo.features.redis.rules.command import CommandCaller, CommandSpec, KeyAccess, Words
from dynamo.features.redis.rules.replies import (
    Failure,
    Reply,
    encode,
    quote_argument,
    unsupported_error,
)
from dynamo.features.redis.rules.table import ON_KEYS

SOURCE_BYTES_MAX: Final = 32 * 2**10
"""The size limit of a script, since Lua's compiler takes quadratic time for some sources."""

STEPS_MAX: Final = 200_000
"""The CPU limit in microseconds for all scripts of one update, including their commands."""

PROGRAM_STEPS_MAX: Final = 5 * STEPS_MAX
"""The same for one run of a program. Job queues move their whole backlog in one script."""

NOT_COMPILED: Final = "ERR Error compiling script (new function)"
TOO_LONG: Final = (
    f"UNSUPPORTED the script timed out and had no effect; the CPU limit is {STEPS_MAX / 1e6} s,"
    f" or {PROGRAM_STEPS_MAX / 1e6} s with several keys, including its commands, so do less work"
    " per script or MULTI"
)

_CONTESTED: Final = (
    "TRYAGAIN the script had no effect: two nodes wrote its key concurrently, and the conflict has"
    " not been resolved yet"
)
_COUNTER_READS: Final = frozenset({"get", "ttl", "pttl", "expiretime", "pexpiretime"})
_ROWS: Final = {row.name.encode(): row for row in ON_KEYS}

Call: TypeAlias = Callable[[Words], Reply]
"""Runs one command for a script's `redis.call`.

A script can catch a `Failure` that is returned. One that is raised aborts the script.
"""


class Interpreter(Protocol):
    """Runs Lua."""

    def run(
        self, script: Script, call: Call, seed: int, work: WorkCounter, steps_max: int = STEPS_MAX
    ) -> bytes:
        """The encoded reply of a script. `seed` is for `math.random`.

        Raises:
            Failure: the script ended with an error, or `work` reached the CPU limit `steps_max`.
        """


class ScriptInputs(NamedTuple):
    """The time and the random seed of a script. TIME returns `now_ms` plus `offset_us`."""

    now_ms: int
    offset_us: int
    seed: int

    def of_script(self, number: int) -> "ScriptInputs":
        """The inputs of one of a MULTI's scripts, which differ from those of the others."""
        return ScriptInputs(self.now_ms, min(self.offset_us + number, 999), self.seed + number)


def script_sha1(source: bytes) -> bytes:
    """The SHA-1 by which EVALSHA names a script."""
    return hashlib.sha1(source, usedforsecurity=False).hexdigest().encode()


def run_script(
    interpreter: Interpreter,
    script: Script,
    draft: Draft,
    work: WorkCounter,
    subscriptions: Callable[[], ClusterSubscriptions] | None = None,
    offset_us: int = 0,
) -> Result:
    """Run a script on a key's working copy. If it fails, it changes and publishes nothing.

    In the script, TIME returns the update's time in whole milliseconds plus `offset_us`.
    """
    channels = ScriptChannels(script, subscriptions, work) if subscriptions else None
    seed = zlib.crc32(b"%b %d %d" % (*draft.dot, work.steps))
    caller = _DraftCaller(script, draft.update_context.now_ms, offset_us, seed, channels)
    caller.draft = draft
    # Save the count of sorted members, and restore it afterwards. A script has a time limit, so its
    # sorting does not count towards `RANKED_MAX`.
    ranked = draft.ranked
    try:
        reply = interpreter.run(script, caller.call, seed, work)
    except Failure as failure:
        if caller.undo is not None:
            caller.undo()
        if draft.journal:
            draft.journal.clear()
        return failed_script_result(failure, script)
    finally:
        draft.claims_texts = False
        draft.ranked = ranked
    messages = (*channels.messages,) if channels else ()
    if script.is_early and (messages or caller.has_announced):
        return Result(refusal=Refusal.TOO_EARLY)
    return Result(int(caller.has_decided), reply, messages=messages)


def run_script_on_keys(
    interpreter: Interpreter,
    script: Script,
    database: tuple[bytes, bytes],
    keys: KeyAccess,
    inputs: ScriptInputs,
    work: WorkCounter,
    subscriptions: Callable[[], ClusterSubscriptions],
) -> Result:
    """Run a script as a part of a `Program`. If it fails, the caller must discard its writes."""
    channels = ScriptChannels(script, subscriptions, work)
    caller = _ProgramCaller(script, *inputs, channels)
    caller.database = database
    caller.keys = keys
    reply = interpreter.run(script, caller.call, inputs.seed, work, PROGRAM_STEPS_MAX)
    return Result(0, reply, messages=(*channels.messages,))


def failed_script_result(failure: Failure, script: Script) -> Result:
    """The result of a script that has ended with an error."""
    return Result(0, b"".join(next(encode(failure, script.protocol))))


class _Caller(ABC):
    """Runs a script's `redis.call`s. It is their `CommandCaller` and `KeyAccess`."""

    def __init__(
        self,
        script: Script,
        now_ms: int,
        offset_us: int,
        seed: int,
        channels: ScriptChannels | None,
    ) -> None:
        self.work_counter = WorkCounter()  # never read: scripts have a time limit instead
        self._script = script
        self._now_ms = now_ms
        self._offset_us = offset_us
        self._seed = seed
        self._channels = channels
        self._command = ""

    @abstractmethod
    def key(self, name: bytes) -> Key: ...

    @abstractmethod
    def apply(self, key: Key, operation: Operation) -> Outcome: ...

    def now_ms(self) -> int:
        return self._now_ms

    def now_us(self) -> int:
        return 1000 * self.now_ms() + self._offset_us

    def new_seed(self) -> int:
        self._seed += 1
        return self._seed

    def call(self, words: Words) -> Reply:
        if (row := _ROWS.get(words[0].lower())) is None:
            if self._channels and words[0].lower() in ScriptChannels.COMMANDS:
                return self._channels.call(words)
            raise unsupported_error(
                f"a script cannot call '{quote_argument(words[0])}'; only TIME, PUBLISH, PUBSUB and"
                " the supported commands on named keys are allowed"
            )
        assert row.plan is not None
        try:
            row.require_arity(words)
        except Failure:
            return Failure("ERR Wrong number of args calling Redis command from script")
        self._require_grants(row, words)
        try:
            plan = row.plan(self, words)
        except _Fatal:
            raise
        except Failure as failure:
            return failure.with_traceback(None)
        self._command = row.name
        if plan.program is not None:
            return plan.perform(self)()
        return plan.render([self.apply(*step) for step in plan.steps])

    def _require_grants(self, row: CommandSpec[CommandCaller], words: Words) -> None:
        for permission in row.required_permissions(words):
            if self._script.is_read_only and permission is not Permission.GET:
                raise Failure("ERR Write commands are not allowed from read-only scripts.")
            if permission not in self._script.granted:
                raise Failure(
                    f"NOPERM Permission denied: the script calls {row.name.upper()}, but the user"
                    f" does not have '{permission}' on this database"
                )


class _ProgramCaller(_Caller):
    database: tuple[bytes, bytes]
    keys: KeyAccess

    def key(self, name: bytes) -> Key:
        try:
            return Key(*self.database, check_key(name))
        except BadRequest as error:
            raise unsupported_error(str(error)) from None

    def apply(self, key: Key, operation: Operation) -> Outcome:
        return self.keys.apply(key, operation)


class _DraftCaller(_Caller):
    """Applies a script's commands to one key, and tracks whether its writes depend on reads."""

    draft: Draft
    has_decided = has_announced = False
    undo: Callable[[], None] | None = None
    _only_commutes = True
    _may_read = False

    def key(self, name: bytes) -> Key:
        if name in self._script.keys[:1]:
            return Key(b"", b"", name)
        if self.draft.update_context.is_ordered:
            raise ScriptNeedsKeys("the script uses a key that is not in KEYS")
        raise _Fatal(
            f"UNSUPPORTED a script that uses '{quote_argument(name)}', which is not its single key"
            f" in KEYS, {NEEDS_ORDER}"
        )

    def apply(self, key: Key, operation: Operation) -> Outcome:
        draft = self.draft
        if not draft.claims_texts:  # this is the script's first operation
            self._may_read = _commutes(operation) and type(operation) is not Touch
        self._only_commutes &= _commutes(operation) or (
            self._may_read and self._command in _COUNTER_READS
        )
        may_decide = draft.claims_texts and not self._only_commutes
        outcome: Outcome = ReadResult(draft.content, draft.update_context.now_ms)
        if type(operation) is not ReadKey:
            if may_decide and not (self.has_decided or draft.update_context.is_ordered):
                self._require_no_rivals()
            self.undo = self.undo or draft.take_snapshot()
            was_changed = draft.is_changed
            draft.is_changed = False
            outcome = draft.apply(operation)
            if draft.journal is not None:
                draft.journal.append(repeatable_write(operation, outcome))
            self.has_announced |= is_list_push(operation)
            self.has_decided |= draft.is_changed and (
                may_decide or allows_only_one_winner(operation)
            )
            draft.is_changed |= was_changed
        draft.claims_texts = True
        return outcome

    def _require_no_rivals(self) -> None:
        """Raise TRYAGAIN while concurrent conditional writes of the key are undecided."""
        draft = self.draft
        lost_ms = draft.update_context.read_at_ms - CLAIMED_MS - SETTLED_MS
        for incarnation in filter(None, (draft.content, *draft.expired)):
            for node in (
                incarnation.root,
                *children_with_possible_claims(incarnation.root).values(),
            ):
                if len(node.entries) > 1:
                    own = [entry for entry in node.entries if draft.is_claim_of_this_region(entry)]
                    is_open = len(own) > 1 and not any(claim.is_confirmed for claim in own)
                    if is_open and max(claim.time_ms for claim in own) > lost_ms:
                        raise Failure(_CONTESTED)


def _commutes(operation: Operation) -> bool:
    if type(operation) is AddScores:
        return operation.increments and not (operation.only_if or operation.only_to)
    return type(operation) in (AddInteger, Touch)


class _Fatal(Failure):
    """An error that ends the script, which cannot catch it."""
