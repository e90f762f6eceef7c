"""How a message is declared, and the replies that any request can get.

    @request(2, fence=EpochCheck.KEY, is_write=True, awaits=Precondition.STATES)
    class ReplicaPut(Request[Done]):
        key: bytes

Frames, the checks of senders and receivers, and the type of the reply follow from it. A message
travels as the array of its fields. A receiver skips fields that it does not know, and gives missing
ones their defaults, so new fields go to the end. A new request declares the feature `level`
that introduces it, since the previous release cannot serve it.

Nested values (siblings, contexts, gossip records) are bytes in encodings of their own. Code that
uses them decodes and checks them; code that only stores or compares them does not need to.
"""

import enum
import inspect
from collections.abc import Callable
from typing import Annotated, Any, ClassVar, Generic, TypeVar, get_args

import msgspec

from dynamo.core.cluster.levels import LEVEL_MIN

PROTOCOL_VERSION = 7

ANY_EPOCH = 0
"""An epoch that skips the placement check.

It is for requests whose answers count towards no quorum, so that the replica need not know the
sender's placement (`node/peers/epochs.py`).
"""

LIST_LEN_MAX = 65_536

_T = TypeVar("_T")
Items = Annotated[list[_T], msgspec.Meta(max_length=LIST_LEN_MAX)]
"""A list in a message. A longer one is refused before memory is allocated for it."""


class EpochCheck(enum.Enum):
    """When a receiver refuses a request because of the placement that its field `epoch` names.

    With any check but `NONE`, it refuses an epoch that it does not know yet.

    Attributes:
        NONE: never; the request names no epoch.
        KNOWN: only if it does not know the epoch yet.
        KEY: also if the replicas of `key` have changed since.
        KEYS: also if the replicas of any of `keys` have changed.
        PARTITION: also if the replicas of `partition` have changed.
        ALL: also if the placement has changed at all.
    """

    NONE = enum.auto()
    KNOWN = enum.auto()
    KEY = enum.auto()
    KEYS = enum.auto()
    PARTITION = enum.auto()
    ALL = enum.auto()


class Precondition(enum.Enum):
    """What the receiver waits for before it handles a request.

    Attributes:
        NOTHING: the request reads no stored object, or its handler fetches the objects itself.
        CLOCKS: the clocks or summaries of the receiver's own copies of `key` or `keys`, which may
            have to be fetched from the disk (`node/peers/cold_reads.py`).
        STATES: the whole states of those copies; only their clocks if the request says
            `version_only`.
        CONFIRMED: the request compares or copies data for repair. A node that is rebuilding a lost
            disk neither sends nor answers such a request until enough peers have
            checked for a rollback (`node/membership/rollback_check.py`).
    """

    NOTHING = enum.auto()
    CLOCKS = enum.auto()
    STATES = enum.auto()
    CONFIRMED = enum.auto()


class Message(msgspec.Struct, array_like=True, gc=False):
    """A request or a reply.

    Attributes:
        wire_number: never reused for another message.
        payload_field: the field that may hold a large byte string, which is sent without a copy.
    """

    wire_number: ClassVar[int]
    payload_field: ClassVar[str] = ""


class Reply(Message):
    """The response to a request."""


R = TypeVar("R", bound=Reply, covariant=True)


class Request(Message, Generic[R]):
    """A request that is answered by an `R`, or fails. For the attributes see `request`."""

    fence: ClassVar[EpochCheck]
    is_write: ClassVar[bool]
    awaits: ClassVar[Precondition]
    is_step: ClassVar[bool]
    has_large_reply: ClassVar[bool]
    level: ClassVar[int]
    replies: ClassVar[frozenset[type[Reply]]]


REQUESTS: dict[int, type[Request[Any]]] = {}
REPLIES: dict[int, type[Reply]] = {}
REQUEST_DECODERS: dict[int, Callable[[msgspec.Raw], Request[Any]]] = {}
REPLY_DECODERS: dict[int, Callable[[msgspec.Raw], Reply]] = {}

_Request = TypeVar("_Request", bound=Request[Any])


def request(
    number: int,
    *,
    fence: EpochCheck,
    is_write: bool,
    awaits: Precondition,
    is_step: bool = False,
    has_large_reply: bool = False,
    level: int = LEVEL_MIN,
    or_else: tuple[type[Reply], ...] = (),
) -> Callable[[type[_Request]], type[_Request]]:
    """Declare a request.

    Args:
        number: identifies the message type on the wire.
        fence: how the receiver checks its epoch.
        is_write: it changes what the receiver stores, so a removed node refuses it.
        awaits: what the receiver waits for before it handles the request.
        is_step: its handler reads the disk, and is aborted and run again if a read would wait for a
            disk page (`storage/steps.py`). So aborting it at any read must do no harm.
        has_large_reply: its reply can be large enough to block a slow link, on which it is
            therefore fetched in pieces (`node/peers/slow_links/`).
        level: it is sent only to nodes whose release supports this feature level.
        or_else: other possible types of reply, which the layer that sends the request hides from
            its callers.
    """

    def declare(cls: type[_Request]) -> type[_Request]:
        fields = set(cls.__struct_fields__)
        if ("epoch" in fields) == (fence is EpochCheck.NONE):
            raise TypeError(f"{cls.__name__} must declare both an epoch and a fence, or neither")
        if awaits in (Precondition.CLOCKS, Precondition.STATES) and not {"key", "keys"} & fields:
            raise TypeError(f"{cls.__name__} awaits objects but has no key or keys field")
        if hidden := fields & Request.__annotations__.keys():
            raise TypeError(f"{cls.__name__} has fields that its declaration would hide: {hidden}")
        [answer] = get_args(inspect.getattr_static(cls, "__orig_bases__")[0])
        cls.replies = frozenset([*(get_args(answer) or [answer]), *or_else])
        cls.fence = fence
        cls.is_write = is_write
        cls.awaits = awaits
        cls.level = level
        cls.is_step = is_step
        cls.has_large_reply = has_large_reply
        _enter(cls, number, REQUESTS)
        REQUEST_DECODERS[number] = msgspec.msgpack.Decoder(cls).decode
        return cls

    return declare


def reply(number: int) -> Callable[[type[R]], type[R]]:
    """Declare a reply with its number on the wire."""

    def declare(cls: type[R]) -> type[R]:
        _enter(cls, number, REPLIES)
        REPLY_DECODERS[number] = msgspec.msgpack.Decoder(cls).decode
        return cls

    return declare


def _enter(cls: type[Message], number: int, table: dict[int, Any]) -> None:
    if taken := REQUESTS.get(number) or REPLIES.get(number):
        raise TypeError(f"{cls.__name__} uses the same message number as {taken.__name__}")
    cls.wire_number = number
    table[number] = cls


@reply(64)
class Done(Reply):
    """The request succeeded. If it was a write, it is durable."""


@reply(102)
class GoAway(Reply):
    """Announces that the node is shutting down, like GOAWAY in HTTP/2.

    It is not the reply to any call, and has the call id 0.

    Attributes:
        last_call_id: calls up to this one are still answered. Later ones have no effect.
    """

    last_call_id: int


@reply(127)
class Failed(Reply):
    """The request failed. Only `rpc/` sees this; handlers and callers deal in errors.

    Attributes:
        code: a `FailureCode` number.
        text: the message for the client.
        what: the quorum that was missed; "" for other failures.
        needed: answers that the quorum needed.
        got: answers that it got.
        definite: nothing was stored anywhere.
        acks: the number of nodes that confirmed a write.
        receipt: JSON (`core/receipts.py`); "" if not asked for.
    """

    code: int
    text: str
    what: str
    needed: int
    got: int
    definite: bool
    acks: int = 0
    receipt: str = ""
