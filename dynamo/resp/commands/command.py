"""What a command is, and what the functions of all commands share."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from msgspec import Struct

from dynamo.api.answer_memory import AnswerMemory
from dynamo.api.api import Api
from dynamo.api.batches import LOOK, Outcome
from dynamo.api.databases import DATABASES
from dynamo.api.logins import Credentials, Origin
from dynamo.api.pace import DECODED_BYTES_PER_STEP, Pace
from dynamo.core.datatypes.content import Kind, Node, parse_number
from dynamo.core.datatypes.operations import Operation, Refusal, Result
from dynamo.core.ids import KEY_BYTES_MAX, Bucket, Key, encode_key
from dynamo.resp.replies import Failure, Reply

TIMEOUT_S: Final = 4.0
"""For a command with keys. redis-py and go-redis give up after 5 s, and send it again."""

SYNTAX: Final = "ERR syntax error"
NOT_AN_INTEGER: Final = "ERR value is not an integer or out of range"

_WRONG_TYPE: Final = "WRONGTYPE Operation against a key holding the wrong kind of value"
_REFUSALS: Final = {
    Refusal.WRONG_KIND: _WRONG_TYPE,
    Refusal.NOT_A_NUMBER: NOT_AN_INTEGER,
    Refusal.OVERFLOW: "ERR increment or decrement would overflow",
}


@dataclass(slots=True)
class Client:
    """What commands know and change of their connection."""

    api: Api
    origin: Origin
    memory: AnswerMemory
    number: int
    name: bytes | None = None
    protocol: int = 2
    database: Bucket = DATABASES[0]
    credentials: Credentials | None = None
    is_leaving: bool = False
    pace: Pace = field(default_factory=Pace)

    def key(self, name: bytes) -> Key:
        """A key of the selected database.

        Raises:
            BadRequest: the name is empty or too long.
        """
        key = Key(*self.database, name)
        if not 0 < len(name) <= KEY_BYTES_MAX:
            encode_key(key)  # raises, before any other key of the command is written
        return key


class Plan(Struct, frozen=True):
    """A command as operations on keys, which a pipeline or a MULTI can run with those of others.

    Attributes:
        steps: the operations.
        render: makes the reply of their outcomes. It returns a `Failure`, and never raises one.
    """

    steps: Sequence[tuple[Key, Operation]]
    render: Callable[[Sequence[Outcome]], Reply]


Words: TypeAlias = Sequence[bytes]
"""A command's name and its arguments."""

Planner: TypeAlias = Callable[[Client, Words], Plan]

Runner: TypeAlias = Callable[[Client, Words], Awaitable[Reply]]
"""A command that runs alone: after all before it, and not in a MULTI."""


def ready(reply: Reply) -> Plan:
    """The plan of a command that needs no key."""
    return Plan((), lambda _: reply)


def on_key(
    client: Client, name: bytes, operation: Operation, render: Callable[[Outcome], Reply]
) -> Plan:
    """The plan of one operation. If that is refused, the reply is Redis's error."""

    def rendered(outcomes: Sequence[Outcome]) -> Reply:
        (outcome,) = outcomes
        _count_decoding(client, outcome)
        return render(outcome) if outcome.refusal is None else Failure(_REFUSALS[outcome.refusal])

    return Plan([(client.key(name), operation)], rendered)


def _count_decoding(client: Client, outcome: Outcome) -> None:
    if isinstance(outcome, Result):
        client.pace.steps += len(outcome.packed) // DECODED_BYTES_PER_STEP


def number_of(outcome: Outcome) -> Reply:
    """The reply of most writes."""
    return outcome.number


def reading(kind: Kind, render: Callable[[Node, Words], Reply]) -> Planner:
    """A command that shows something of a key of this kind. A missing key is an empty one."""

    def plan(client: Client, words: Words) -> Plan:
        def rendered(outcomes: Sequence[Outcome]) -> Reply:
            _count_decoding(client, outcomes[0])
            found = outcomes[0].found
            if found is not None and found.kind is not kind:
                return Failure(_WRONG_TYPE)
            return render(Node() if found is None else found.root, words)

        return Plan([(client.key(words[1]), LOOK)], rendered)

    return plan


def if_present(kind: Kind, failure: Failure, otherwise: Reply) -> Planner:
    """A command with a wrong argument that Redis looks at only after it has found the key."""
    return reading(kind, lambda node, _: failure if node.exists else otherwise)


def integer(word: bytes, otherwise: str = NOT_AN_INTEGER) -> int:
    """An argument as a number of 64 bits."""
    if (number := parse_number(word)) is None:
        raise Failure(otherwise)
    return number


def pairs(words: Words, start: int) -> dict[bytes, bytes]:
    """The names and values from `start` on; the last value of a name counts."""
    if (len(words) - start) % 2:
        raise wrong_count(words[0].lower().decode())
    return dict(zip(words[start::2], words[start + 1 :: 2], strict=True))


def wrong_count(name: str) -> Failure:
    """The error for a command with too few or too many arguments."""
    return Failure(f"ERR wrong number of arguments for '{name}' command")
