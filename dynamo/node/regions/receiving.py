"""Takes a page of states from another region, and has their primaries merge them.

The states go on in the turn in which they arrive, with the time that their message has left. So
they have an effect for one handshake longer than a message within a cluster (`proof.py`). No hints
are kept and nothing is queued again: comparisons bring a state to a replica that was away.
"""

from collections import defaultdict
from collections.abc import Sequence

from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest, DynamoError, NotReady
from dynamo.node.calls import DONE
from dynamo.node.part import Asked
from dynamo.node.regions.surroundings import Surroundings
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.regions import RegionPut
from dynamo.rpc.messages.replicas import KEYS_MAX, PutsFailed, ReplicaPut, ReplicaPuts


def receive(around: Surroundings, page: RegionPut, asked: Asked) -> None:
    """Answer once a majority of each key's primaries has stored it, or all that can be reached.

    Raises:
        BadRequest: the page is malformed.
        CodecError: a key does not decode.
    """
    view = around.view
    if not 0 < len(page.keys) == len(page.states) <= KEYS_MAX:
        raise BadRequest(f"a page has 1 to {KEYS_MAX} keys, and a state for each")
    positions = defaultdict[NodeId, list[int]](list)
    needed = []
    for position, key in enumerate(page.keys):
        primaries = view.primaries(key)
        reachable = [node for node in primaries if node in view.reachable]
        needed.append(max(min(len(primaries) // 2 + 1, len(reachable)), 1))
        for node in reachable:
            positions[node].append(position)
    if not positions:
        raise NotReady(f"no primary in {around.book.name} can be reached")
    around.counts.received[page.origin] += len(page.keys)
    storing = _Storing(around.book.name, dict(positions), needed, asked)
    timeout_s, epoch = asked.deadline_s - around.clock_s(), view.ring.epoch
    for node, those in positions.items():
        keys, states = [page.keys[at] for at in those], [page.states[at] for at in those]
        if len(those) == 1:  # it may be large
            around.send(
                node, ReplicaPut(keys[0], states[0], "", epoch), timeout_s, storing.on_reply
            )
        else:
            around.send(node, ReplicaPuts(keys, states, epoch), timeout_s, storing.on_reply)


class _Storing:
    """Counts the confirmations that each key of a page still needs."""

    def __init__(
        self, region: str, positions: dict[NodeId, list[int]], needed: list[int], asked: Asked
    ) -> None:
        self._region = region
        self._positions = positions
        self._needed = needed
        self._asked: Asked | None = asked

    def on_reply(self, node: NodeId, reply: Reply | DynamoError) -> None:
        those = self._positions.pop(node)
        failed: Sequence[int] = reply.positions if isinstance(reply, PutsFailed) else ()
        if not isinstance(reply, DynamoError):
            for place, position in enumerate(those):
                self._needed[position] -= place not in failed
        is_met = max(self._needed) <= 0
        if self._asked is not None and (is_met or not self._positions):
            asked, self._asked = self._asked, None
            why = f"too few primaries in {self._region} store a key: see `dynamo status` there"
            asked.respond(DONE if is_met else NotReady(why))
