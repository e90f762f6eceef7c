"""Read repair: sends what a read found to the primaries that lack some of it (Dynamo 5)."""

from collections.abc import Mapping, Sequence

from dynamo.core.cluster.preference_list import Slot
from dynamo.core.encoding.codec import clock_of, encode_siblings
from dynamo.core.ids import NodeId
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import DynamoError
from dynamo.node.calls import Send
from dynamo.node.context import NodeContext
from dynamo.node.requests.tracing import TraceRecorder
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.replicas import MISSING, ReplicaPut


def repair_primaries(
    ctx: NodeContext,
    send: Send,
    key: bytes,
    known: Siblings,
    slots: Sequence[Slot],
    clocks: Mapping[NodeId, bytes],
    trace_recorder: TraceRecorder | None,
) -> None:
    """Send the merged state of a key to each primary that answered with a different state.

    Args:
        ctx: the node that coordinates.
        send: sends a request to a node.
        key: encoded key.
        known: the merged state of all nodes that answered.
        slots: the nodes that were asked.
        clocks: the encoded clock of what each of them holds; `MISSING` for nothing.
        trace_recorder: the record for the receipt, if the client wants one.
    """
    state = encode_siblings(known)
    clock = clock_of(state)
    request = ReplicaPut(key, state, "")
    for node, stands_in_for in slots:
        held = clocks.get(node, clock)
        if stands_in_for is not None or held == clock:
            continue
        ctx.counters.read_repairs += 1
        if held == MISSING:
            ctx.counters.read_repairs_missing += 1
        else:
            ctx.counters.read_repairs_behind += 1
        if trace_recorder is not None:
            trace_recorder.record_repair_request(node, clock)
        send(
            node,
            request,
            ctx.config.replica_timeout_s,
            _ignore if trace_recorder is None else trace_recorder.record_repair_answer,
            Lane.BACKGROUND,
        )


def _ignore(_node: NodeId, _reply: Reply | DynamoError) -> None:
    """Ignore the reply to a read repair. If it failed, a later read or anti-entropy repeats it."""
