"""The types and helpers that all Redis commands share."""

import enum
from collections.abc import Callable, Iterable, Sequence, Set
from functools import partial
from typing import Final, Generic, NamedTuple, Protocol, TypeAlias, TypeVar

from msgspec import Struct

from dynamo.core.datatypes.content import Content, ContentNode, Kind, parse_number
from dynamo.core.datatypes.members.queries import TOO_MANY, MemberQuery, MemberQueryResult
from dynamo.core.datatypes.members.selector import select_members
from dynamo.core.datatypes.operations import READ_KEY, Operation, Outcome, ReadKey, Refusal, Result
from dynamo.core.ids import Key
from dynamo.core.support.work_units import DECODED_BYTES_PER_STEP, WorkCounter
from dynamo.core.users.permissions import Permission
from dynamo.features.redis.rules.replies import Failure, Reply, unsupported_error

SYNTAX: Final = "ERR syntax error"
NOT_AN_INTEGER: Final = "ERR value is not an integer or out of range"

_MEMBER_STEPS: Final = 2  # the `WorkCounter` cost of ranking or rendering one member
_WRONG_TYPE: Final = "WRONGTYPE Operation against a key holding the wrong kind of value"
_REFUSALS: Final = {
    Refusal.WRONG_KIND: _WRONG_TYPE,
    Refusal.NOT_A_NUMBER: NOT_AN_INTEGER,
    Refusal.NOT_A_SCORE: "ERR resulting score is not a number (NaN)",
    Refusal.OVERFLOW: "ERR increment or decrement would overflow",
}


class CommandCaller(Protocol):
    """Who sends a command: a client or a script."""

    @property
    def work_counter(self) -> WorkCounter:
        """The counter to which a command adds its CPU work."""

    def key(self, name: bytes) -> Key:
        """The key with this name. Raises if the caller cannot use it."""

    def now_ms(self) -> int:
        """The cluster's time."""

    def now_us(self) -> int:
        """The cluster's time in microseconds, for TIME. It lies within the millisecond `now_ms`."""

    def new_seed(self) -> int:
        """A new seed of at most 63 bits, for commands that pick random members."""


class KeyAccess(Protocol):
    """The keys of a database, as a `Program` sees them."""

    def apply(self, key: Key, operation: Operation) -> Outcome:
        """Apply an operation after all earlier ones, and return its outcome."""


class Program(NamedTuple):
    """Operations that depend on each other's outcomes (`../api/replay.py`).

    Attributes:
        run: applies them, and returns a function that renders the reply. It may be called several
            times, and with outcomes that are only guesses, so it must have no other effect.
    """

    run: Callable[[KeyAccess], Callable[[], Reply]]
    may_write: bool = True


class Atomicity(enum.Enum):
    """When a plan with several keys runs as a transaction.

    Attributes:
        PREFERRED: unless the keys are independent, or the database has no transactions (MSET).
        MULTI: unless the keys are independent.
        WATCHED: always. It takes effect only if its `CheckVersion` operations succeed.
        REQUIRED: always (LMOVE).
    """

    PREFERRED = enum.auto()
    MULTI = enum.auto()
    WATCHED = enum.auto()
    REQUIRED = enum.auto()


class CommandPlan(Struct, frozen=True):
    """A command as operations on keys, which a pipeline or MULTI can batch with other commands.

    Attributes:
        steps: the operations, each with its key.
        render: builds the reply from the operations' outcomes. It returns a `Failure`, and never
            raises one.
        program: if set, it replaces `render`, and the steps only name the keys to read first.
    """

    steps: Sequence[tuple[Key, Operation]]
    render: Callable[[Sequence[Outcome]], Reply]
    atomicity: Atomicity = Atomicity.PREFERRED
    program: Program | None = None

    def perform(self, keys: KeyAccess) -> Callable[[], Reply]:
        """Run the plan as a part of a `Program`."""
        if self.program is not None:
            return self.program.run(keys)
        return partial(self.render, [keys.apply(*step) for step in self.steps])


Words: TypeAlias = Sequence[bytes]
"""A command's name and its arguments."""

Planner: TypeAlias = Callable[[CommandCaller, Words], CommandPlan]

_Caller = TypeVar("_Caller", bound=CommandCaller)


class CommandSpec(Struct, Generic[_Caller], frozen=True):
    """A Redis command's entry in the command table.

    Attributes:
        name: with `|` before a subcommand.
        arity: the number of words, with the name; -n for n or more.
        needs: the permissions required on the selected database. () requires only a login, and None
            not even that.
        plan: turns the command's words into operations on keys.
        reads_with: the options with which the command also needs read permission (`riak_kv.get`),
            and the index of the word at which options begin.
        keys: which words are keys: the first, the last (-1 for the end), and the step. None for a
            command whose first argument is its only key, or that reads and writes no named key.
        key_count_at: which word says how many keys follow it; 0 if none does.
    """

    name: str
    arity: int
    needs: tuple[Permission, ...] | None
    plan: Callable[[_Caller, Words], CommandPlan] | None = None
    reads_with: tuple[Set[bytes], int] | None = None
    keys: tuple[int, int, int] | None = None
    key_count_at: int = 0

    def require_arity(self, words: Words) -> None:
        """Raise a `Failure` if the number of arguments is wrong."""
        if len(words) != self.arity and not 0 < -self.arity <= len(words):
            raise wrong_arity_error(self.name)

    def required_permissions(self, words: Words) -> Sequence[Permission]:
        """The permissions that the command needs with these arguments."""
        needs = self.needs or ()
        if self.reads_with is None:
            return needs
        options, start = self.reads_with
        is_blind = options.isdisjoint(map(bytes.upper, words[start:]))
        return needs if is_blind else (*needs, Permission.GET)


def constant_reply_plan(reply: Reply) -> CommandPlan:
    """A plan that touches no key, and answers with `reply`."""
    return CommandPlan((), lambda _: reply)


def program_plan(
    keys: Iterable[Key],
    run: Callable[[KeyAccess], Reply],
    atomicity: Atomicity = Atomicity.REQUIRED,
    *,
    may_write: bool = True,
) -> CommandPlan:
    """The plan of a command on these keys. `run` may raise a `Failure` before its first write."""

    def run_and_keep_reply(access: KeyAccess) -> Callable[[], Reply]:
        try:
            reply = run(access)
        except Failure as failure:
            reply = failure.with_traceback(None)
        return lambda: reply

    steps = [(key, READ_KEY) for key in keys]
    return CommandPlan(steps, lambda _: None, atomicity, Program(run_and_keep_reply, may_write))


def content_of_kind(keys: KeyAccess, key: Key, *kinds: Kind) -> Content | None:
    """Read a key, without the members of a large collection. Raises WRONGTYPE for other kinds."""
    found = keys.apply(key, READ_KEY).found
    if found is not None and found.kind not in kinds:
        raise Failure(_WRONG_TYPE)
    return found


def single_operation_plan(
    caller: CommandCaller, name: bytes, operation: Operation, render: Callable[[Outcome], Reply]
) -> CommandPlan:
    """A plan that runs one operation on the key `name`. A refusal becomes Redis's error reply."""

    def rendered(outcomes: Sequence[Outcome]) -> Reply:
        (outcome,) = outcomes
        _count_decoding(caller, outcome)
        return render(outcome) if outcome.refusal is None else Failure(_REFUSALS[outcome.refusal])

    return CommandPlan([(caller.key(name), operation)], rendered)


def _count_decoding(caller: CommandCaller, outcome: Outcome) -> None:
    if isinstance(outcome, Result):
        caller.work_counter.steps += len(outcome.packed) // DECODED_BYTES_PER_STEP


def integer_reply(outcome: Outcome) -> Reply:
    """Reply with the operation's integer result, as most write commands do."""
    return outcome.number


def whole_key_read_command(kind: Kind, render: Callable[[ContentNode, Words], Reply]) -> Planner:
    """A read command that renders a whole key of this kind. A missing key reads as empty."""

    def plan(caller: CommandCaller, words: Words) -> CommandPlan:
        def rendered(outcomes: Sequence[Outcome]) -> Reply:
            _count_decoding(caller, outcomes[0])
            found = outcomes[0].found
            if found is not None and found.kind is not kind:
                return Failure(_WRONG_TYPE)
            return render(ContentNode() if found is None else found.root, words)

        return CommandPlan([(caller.key(words[1]), READ_KEY)], rendered)

    return plan


def member_query_plan(
    caller: CommandCaller,
    name: bytes,
    query: MemberQuery,
    render: Callable[[MemberQueryResult], Reply],
) -> CommandPlan:
    """The plan of a command that reads the members matching `query`. A missing key is empty."""

    def rendered(outcomes: Sequence[Outcome]) -> Reply:
        selected = selected_members(caller, outcomes[0], query)
        return selected if isinstance(selected, Failure) else render(selected)

    return CommandPlan([(caller.key(name), ReadKey(query))], rendered)


def selected_members(
    caller: CommandCaller, outcome: Outcome, query: MemberQuery
) -> MemberQueryResult | Failure:
    """The members that `query` selects from a read's outcome, or the error to reply with."""
    _count_decoding(caller, outcome)
    if (selected := outcome.selected_members(query)) is None:
        if (found := outcome.found) is None:
            return select_members(ContentNode(), Kind.SET, query)
        if found.kind is not query.kind:
            return Failure(_WRONG_TYPE)
        selected = select_members(found.root, found.kind, query)
        caller.work_counter.steps += _MEMBER_STEPS * selected.size
    else:
        caller.work_counter.steps += _MEMBER_STEPS * len(selected.members)
    return too_many_members_error() if selected.is_too_large else selected


def too_many_members_error() -> Failure:
    """The error for a command that asks for more members than one reply may hold."""
    return unsupported_error(f"{TOO_MANY}; request a range, or use HSCAN, SSCAN or ZSCAN")


def error_if_key_exists_command(kind: Kind, failure: Failure, otherwise: Reply) -> Planner:
    """A command that replies `failure` if its key exists, and `otherwise` if it is missing.

    Redis reports some invalid arguments only after it has found the key.
    """
    return whole_key_read_command(kind, lambda node, _: failure if node.exists else otherwise)


def parse_integer(word: bytes, otherwise: str = NOT_AN_INTEGER) -> int:
    """Parse an argument as a 64-bit integer, or raise a `Failure` with the text `otherwise`."""
    if (number := parse_number(word)) is None:
        raise Failure(otherwise)
    return number


def parse_pop_count(words: Words) -> int:
    """The optional count after the key of SPOP or ZPOPMIN."""
    if len(words) > 3:
        raise Failure(SYNTAX)
    if (count := parse_number(words[2]) if len(words) == 3 else 1) is None or count < 0:
        raise Failure("ERR value is out of range, must be positive")
    return count


def parse_pairs(words: Words, start: int) -> dict[bytes, bytes]:
    """Parse the arguments from `start` on as name-value pairs. A name's last value wins."""
    if (len(words) - start) % 2:
        raise wrong_arity_error(words[0].lower().decode())
    return dict(zip(words[start::2], words[start + 1 :: 2], strict=True))


def wrong_arity_error(name: str) -> Failure:
    """The error for a command with too few or too many arguments."""
    return Failure(f"ERR wrong number of arguments for '{name}' command")
