"""Read repair: sends what a read found to the primaries that lack some of it (Dynamo 5).

A repair can wait long for a slow link, so each key has at most one per link. If a later read finds
a different state, the key is read again when that repair has ended. No state is kept meanwhile.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from dynamo.core.cluster.preference_list import Slot
from dynamo.core.encoding.codec import clock_of, encode_siblings
from dynamo.core.ids import NodeId
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import DynamoError
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.requests.tracing import TraceRecorder
from dynamo.node.transfers.measured_link import MeasuredLink, RepairInProgress
from dynamo.rpc.caller import OnReply
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import Done, Reply
from dynamo.rpc.messages.replicas import MISSING, ReplicaPut


def repair_primaries(
    ctx: NodeContext,
    send: Send,
    key: bytes,
    known: Siblings,
    slots: Sequence[Slot],
    clocks: Mapping[NodeId, bytes],
    trace_recorder: TraceRecorder | None,
    read_again: Callable[[], object],
) -> None:
    """Send the merged state of a key to each primary that answered with a different state.

    Args:
        ctx: the node that coordinates.
        send: sends a request to a node.
        key: encoded key.
        known: the merged state of all nodes that answered.
        slots: the nodes that were asked.
        clocks: the encoded clock of what each of them holds; `MISSING` for nothing.
        trace_recorder: records the repairs, if the client wants a trace.
        read_again: starts another read of the key. It must not refer to any state.
    """
    state = encode_siblings(known)
    clock = clock_of(state)
    request = ReplicaPut(key, state, "")
    for node, stands_in_for in slots:
        held = clocks.get(node, clock)
        if stands_in_for is not None or held == clock:
            continue
        on_reply: OnReply[Done] = (
            _ignore if trace_recorder is None else trace_recorder.record_repair_answer
        )
        if (link := ctx.slow_links.link_to(node)) is not None:
            if (earlier := link.read_repairs.get(key)) is not None:
                earlier.is_outdated |= earlier.clock != clock
                continue
            link.read_repairs[key] = RepairInProgress(clock)
            on_reply = partial(_end_repair, link, key, read_again, on_reply)
        ctx.counters.read_repairs += 1
        if held == MISSING:
            ctx.counters.read_repairs_missing += 1
        else:
            ctx.counters.read_repairs_behind += 1
        if trace_recorder is not None:
            trace_recorder.record_repair_request(node, clock)
        send(node, request, ctx.config.replica_timeout_s, on_reply, Lane.BACKGROUND)


def _end_repair(
    link: MeasuredLink,
    key: bytes,
    read_again: Callable[[], object],
    on_reply: OnReply[Done],
    node: NodeId,
    reply: Done | DynamoError,
) -> None:
    if link.read_repairs.pop(key).is_outdated:
        read_again()
    on_reply(node, reply)


def _ignore(_node: NodeId, _reply: Reply | DynamoError) -> None:
    """Ignore the reply to a read repair. If it failed, a later read or anti-entropy repeats it."""
