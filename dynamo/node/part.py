"""What each part of a node adds to it: handlers for messages, background jobs, metrics.

The node merges them into one table of handlers, one list of jobs and one list of metrics. So a part
declares its own messages, jobs and metrics in its own file, and only needs to be added to the list
of parts.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any

from dynamo.core.support.metrics import Metric
from dynamo.rpc.messages.base import Reply, Request
from dynamo.rpc.server import Handler as Handler
from dynamo.rpc.server import Handlers as Handlers
from dynamo.rpc.server import IncomingCall as IncomingCall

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
