"""Records that an overwrite was cancelled or has missed its majority (`overwrites.py`, rule 5).

The overwrite's value is already on its way, and a stored value never changes. So the coordinator
sends the same state again, with one more clock entry. The client does not wait for that.
"""

from contextlib import suppress
from dataclasses import replace as replace_fields

from msgspec.structs import replace

from dynamo.core.conditional_order import cut_off_entry
from dynamo.core.encoding.codec import decode_siblings, encode_siblings
from dynamo.core.ids import Dot
from dynamo.core.quorums.quorum import majority
from dynamo.errors import DynamoError, Overloaded
from dynamo.node.context import NodeContext
from dynamo.node.requests.key_request import AnyWriteRequest
from dynamo.node.requests.phases import WriteAttempt
from dynamo.node.requests.writes.quorum_write import QuorumWrite
from dynamo.node.requests.writes.writer import Writer


def mark_if_cut_off(ctx: NodeContext, writer: Writer, request: AnyWriteRequest, dot: Dot) -> None:
    """Mark the overwrite with this dot, whose write has ended, unless most primaries have it."""
    if not isinstance(write := request.phase, QuorumWrite):
        return
    for primaries in write.route.preference.replica_sets:
        if len(write.stored_by.intersection(primaries)) >= majority(len(primaries)):
            return
    send_mark(ctx, writer, request, dot, acks=max(write.acks, 1))


def send_mark(
    ctx: NodeContext, writer: Writer, request: AnyWriteRequest, dot: Dot, *, acks: int
) -> None:
    """Mark the overwrite with this dot on all nodes of its route, and on at least `acks` nodes."""
    until_s = request.attempt.sends_until_s
    marked = decode_siblings(request.attempt.written).supersede(dict([cut_off_entry(dot)]))
    again = replace(
        request,
        deadline_s=until_s,
        trace=None,
        write=replace_fields(request.write, w=acks, pw=0, dw=0, preferred_acks=0),
        attempt=WriteAttempt(sends_until_s=until_s, written=encode_siblings(marked)),
    )
    with suppress(Overloaded):
        ctx.tasks.spawn(_send(ctx, writer, again), "mark an overwrite as cut off")


async def _send(ctx: NodeContext, writer: Writer, request: AnyWriteRequest) -> None:
    if ctx.loop.time() < request.deadline_s:
        with suppress(DynamoError):  # the nodes that have stored it pass it on
            writer.send_again(request)
            await writer.wait_for_quorum(request)
