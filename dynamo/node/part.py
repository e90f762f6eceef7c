"""What each part of a node adds to it: handlers for messages, background jobs, metrics.

The node merges them into one table of handlers, one list of jobs and one list of metrics. So a part
declares its own messages, jobs and metrics in its own file, and only needs to be added to the list
of parts.
"""

import math
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any

from msgspec import Struct

from dynamo.core.ids import NodeId
from dynamo.core.support.metrics import Metric
from dynamo.rpc.messages.base import Reply, Request
from dynamo.rpc.server import Respond


class IncomingCall(Struct, frozen=True):
    """The sender of a request, and how to answer it.

    Attributes:
        node: a peer, or this node itself.
        deadline_s: time on the loop's clock after which the sender does not wait any more.
        respond: to be called with the answer, once, immediately or later.
        sent_s: when a peer sent the request, on the loop's clock.
    """

    node: NodeId
    deadline_s: float
    respond: Respond
    sent_s: float = math.inf


Handler = Callable[[Any, IncomingCall], None]
"""Answers one type of request. If it raises an error, this becomes the answer."""

Handlers = Mapping[type[Request[Any]], Handler]

HandlerTable = dict[type[Request[Any]], Handler]
"""Handlers by request type. Mutable, as it is filled after the parts that use it are built."""

Job = Callable[[], Awaitable[None]]
"""One round of a job, which is repeated forever. The job itself waits between rounds."""


class Part:
    """A component with message handlers, jobs or metrics. Subclasses override what they need."""

    def handlers(self) -> Handlers:
        """The handlers for the types of requests that this part answers."""
        return {}

    def jobs(self) -> Mapping[str, Job]:
        """The background jobs of this part, by name."""
        return {}

    def metrics(self) -> Sequence[Metric]:
        """The metrics of this part, for `/stats` and `/metrics`."""
        return ()


def immediate_handler(answer: Callable[[Any], Reply]) -> Handler:
    """Make a handler that replies at once with the result of `answer(request)`."""
    return lambda request, incoming: incoming.respond(answer(request))


def merge_handlers(parts: Iterable[Part]) -> HandlerTable:
    """The handlers of all parts."""
    handlers: HandlerTable = {}
    for part in parts:
        handlers.update(part.handlers())
    return handlers
