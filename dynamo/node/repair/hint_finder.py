"""Tells listings for which nodes this one holds hints (`node/coverage/hint_survey.py`)."""

from typing import Final

from dynamo.core.hints.held_keys import HeldKeys
from dynamo.errors import DynamoError
from dynamo.node.context import NodeContext
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.repair.handoff import Handoff
from dynamo.rpc.messages.hints import FindHints, HintsFound

_WAIT_MS_MAX: Final = 1000


class HintFinder(Part):
    """Answers from memory, so the cost does not depend on the number of hints."""

    def __init__(self, ctx: NodeContext, held: HeldKeys, handoff: Handoff) -> None:
        self._ctx = ctx
        self._held = held
        self._handoff = handoff
        self._cleared_s = ctx.clock_s()  # the previous process may just have delivered hints
        held.on_cleared = self._on_cleared

    def handlers(self) -> Handlers:
        return {FindHints: self._on_request}

    def _on_cleared(self) -> None:
        self._cleared_s = self._ctx.clock_s()

    def _on_request(self, request: FindHints, incoming: IncomingCall) -> None:
        targets = self._held.targets_with_prefix(request.prefix)
        if targets and request.wait_ms > 0:
            self._ctx.tasks.spawn(self._answer_after_handoff(request, incoming), "wait for handoff")
        else:
            idle_ms = int(1000 * (self._ctx.clock_s() - self._cleared_s))
            incoming.respond(HintsFound(targets, idle_ms))

    async def _answer_after_handoff(self, request: FindHints, incoming: IncomingCall) -> None:
        wait_s = min(request.wait_ms, _WAIT_MS_MAX) / 1000
        try:
            left = await self._handoff.wait_for_delivery(wait_s)
        except DynamoError as error:
            incoming.respond(error)
            return
        targets = self._held.targets_with_prefix(request.prefix)
        incoming.respond(HintsFound([node for node in targets if node in left.targets], 0))
