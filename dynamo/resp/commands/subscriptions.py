"""SUBSCRIBE and its relatives, for the channels of a Sentinel only.

Any other channel is refused, since an application would wait on it in silence.
"""

from typing import Final

from dynamo.core.commands.command import Words
from dynamo.core.commands.replies import Failure, Push, Reply, Several, quoted, unsupported
from dynamo.resp.commands.command import Client, Runner, Subscription

_SWITCH: Final = b"+switch-master"
_MATCH_SWITCH: Final = (_SWITCH, b"*")

_EVENTS: Final = (
    b"switch-master sdown odown sentinel slave slave-reconf-done replica-reconf-done"
    b" failover-end reboot"
)
_CHANNELS: Final = frozenset(
    sign + event for event in _EVENTS.split() for sign in (b"+", b"-", b"[-+]", b"")
)
"""The names and patterns that clients of a Sentinel ask for. Lettuce asks for the pattern `*`."""

_WHILE_SUBSCRIBED: Final = frozenset(
    {"subscribe", "psubscribe", "unsubscribe", "punsubscribe", "ping", "quit", "reset"}
)


def subscribe(*, is_pattern: bool) -> Runner:
    """SUBSCRIBE channel [channel ...], or PSUBSCRIBE pattern [pattern ...]."""

    async def run(client: Client, words: Words) -> Reply:
        for name in words[1:]:
            if name not in _CHANNELS and not (is_pattern and name == b"*"):
                raise unsupported(
                    f"{words[0].upper().decode()} is not supported for '{quoted(name)}': this"
                    " store has no pub/sub and no keyspace notifications; use a message broker"
                )
        confirmed = []
        for name in words[1:]:
            client.subscriptions[Subscription(name, is_pattern)] = None
            confirmed.append(Push([words[0].lower(), name, len(client.subscriptions)]))
        return Several(confirmed)

    return run


def unsubscribe(*, is_pattern: bool) -> Runner:
    """UNSUBSCRIBE [channel ...], or PUNSUBSCRIBE [pattern ...]."""

    async def run(client: Client, words: Words) -> Reply:
        held = client.subscriptions
        confirmed = []
        for name in words[1:] or [one.name for one in held if one.is_pattern == is_pattern]:
            held.pop(Subscription(name, is_pattern), None)
            confirmed.append(Push([words[0].lower(), name, len(held)]))
        return Several(confirmed or [Push([words[0].lower(), None, len(held)])])

    return run


def require_allowed(client: Client, command: str) -> None:
    """Refuse a command whose reply the client could not tell from a message."""
    if client.only_listens and command not in _WHILE_SUBSCRIBED:
        raise Failure(
            f"ERR Can't execute '{command}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT"
            " / RESET are allowed in this context"
        )


def switch_master(client: Client, text: bytes) -> Reply:
    """A message on `+switch-master`, once for each subscription that covers it."""
    return Several(
        [
            Push([b"pmessage", name, _SWITCH, text] if is_pattern else [b"message", name, text])
            for name, is_pattern in client.subscriptions
            if name in _MATCH_SWITCH
        ]
    )
