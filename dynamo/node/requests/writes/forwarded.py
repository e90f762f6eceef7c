"""Takes the writes that peers forward to this node (`forwarding.py` sends them)."""

from collections.abc import Awaitable, Callable

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError, NotReady, OutcomeUnknown
from dynamo.node.part import Asked, Handlers, Part
from dynamo.node.tasks import Tasks
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.replicas import ForwardPut, ForwardUpdate

Forwarded = ForwardPut | ForwardUpdate


class ForwardedWrites(Part):
    """Runs each forwarded write in a task.

    Attributes:
        at_work: the writes that have not been answered yet.
    """

    def __init__(
        self,
        me: NodeId,
        coordinate: Callable[[Forwarded, float, NodeId], Awaitable[Reply]],
        tasks: Tasks,
        *,
        is_serving: Callable[[], bool],
    ) -> None:
        self._me = me
        self._coordinate = coordinate
        self._tasks = tasks
        self._is_serving = is_serving
        self.at_work = 0

    def handlers(self) -> Handlers:
        return {ForwardPut: self._begin, ForwardUpdate: self._begin}

    def _begin(self, request: Forwarded, asked: Asked) -> None:
        if not self._is_serving():
            raise NotReady(f"{self._me} has not joined yet")
        self._tasks.spawn(self._write(request, asked), f"write for {asked.node}")
        self.at_work += 1

    async def _write(self, request: Forwarded, asked: Asked) -> None:
        peer, deadline_s, respond = asked
        try:
            respond(await self._coordinate(request, deadline_s, peer))
        except DynamoError as error:
            respond(error.with_traceback(None))  # its frames hold the value, in a cycle
        except Exception:
            respond(OutcomeUnknown(f"{self._me} failed to coordinate the write"))
            raise
        finally:
            self.at_work -= 1
