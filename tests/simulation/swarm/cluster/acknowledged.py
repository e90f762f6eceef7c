"""What an acknowledgement means, looked up on the disks of all nodes the moment it comes.

copies    so many nodes have the write as its quorum asks for
piles     in a bucket that shows the newest, it has replaced what its coordinator held: writes
          of a client without a context would pile up beside each other else
"""

from chaos.simulation.world import World
from dynamo.core.encoding.codec import decode_siblings, decode_value
from dynamo.core.ids import NodeId, encode_key
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.core.versioning.siblings import EMPTY
from tests.simulation.support.asking import key_of, name_of, seen_in
from tests.simulation.support.checks import Write
from tests.simulation.support.copies import copies_by_node, primaries
from tests.simulation.swarm.cluster.history import History


def primaries_anywhere(world: World, key: str, n: int) -> set[NodeId]:
    """The primaries of a key by any placement that a node uses now."""
    return {name for one in world.running_nodes() for name in primaries(one, key_of(key), n)}


def check_copies(
    world: World,
    history: History,
    write: Write,
    quorum: WriteQuorum,
    node: NodeId,
    *,
    keeps_all: bool,
    primaries_before: set[NodeId],
) -> str:
    """How an acknowledgement is wrong that `node` gave just now; "" if it is not.

    Nodes that died or lost their disk meanwhile may have had the write. A stand-in's copy counts
    only if it may. What somebody has deleted or replaced since cannot be looked for.
    """
    key = write.key
    asked = world.machines[node].node
    if asked is None or (not write.deletes and write.value in history.deleted(key)):
        return ""  # It died with its last word, and whom it took for primaries is gone with it.
    if not keeps_all and history.replaceable(key, write.value):
        return ""
    # The placement may have changed while the replicas were flushing the write.
    wanted = primaries_before | primaries_anywhere(world, key, quorum.n)
    at_primaries, elsewhere = 0, 0
    states = copies_by_node(world, key_of(key))
    for name, machine in world.machines.items():
        copy, hints = states.get(name, (None, {}))
        excused = (name not in states and not machine.is_retired) or machine.lost_s >= write.began_s
        if name in wanted and (excused or _has(history, copy, write)):
            at_primaries += 1
        elif excused or any(_has(history, h, write) for h in hints.values()):
            elsewhere += 1
    copies = at_primaries + (elsewhere if quorum.sloppy else 0)
    if at_primaries >= quorum.pw and copies >= quorum.required_acks:
        return ""
    return (
        f"{write.value} was acknowledged with {quorum}; {copies} nodes have it,"
        f" {at_primaries} of them primaries"
    )


def _has(history: History, state: bytes | None, write: Write) -> bool:
    if not state:
        return False
    siblings = decode_siblings(state)
    if write.deletes:
        return not seen_in(siblings).values & write.saw
    # It is stored even if a tombstone hides it, as one from a clock that runs ahead does.
    values = (decode_value(encoded) for _, encoded in siblings.dots())
    stored = frozenset(name_of(one) for one in values if not (one.deleted or one.is_touch))
    return write.value in history.up_to(stored)


def replaced_by_next(world: World, name: str, quorum: WriteQuorum, node: NodeId) -> frozenset[str]:
    """The values that a write replaces which `node` is given now, if it is to coordinate it.

    It is where it is a primary of the key, or can reach none.
    """
    key, asked = key_of(name), world.node(node)
    route = asked.view.route(encode_key(key), quorum.n, sloppy=quorum.sloppy)
    takers = [slot.node for slot in route.slots if route.can_coordinate(slot.node)]
    if takers and node not in takers:
        return frozenset()
    copy, hints = copies_by_node(world, key)[node]
    states = [state for state in (copy, *hints.values()) if state]
    return frozenset[str]().union(*(seen_in(decode_siblings(state)).values for state in states))


def check_piles(world: World, write: Write, replaced: frozenset[str]) -> str:
    """What a write left beside it that it should have replaced, in a sentence; "" if nothing."""
    together = EMPTY
    for copy, hints in copies_by_node(world, key_of(write.key)).values():
        for state in (copy, *hints.values()):
            if state:
                together = together.merge(decode_siblings(state))
    values = seen_in(together).values
    if write.value not in values or not values & replaced:
        return ""  # who has it may have died just now
    return f"{write.value} stands beside {sorted(values & replaced)}, which its coordinator held"
