"""The last act of some worlds: the network splits, and each side removes nodes of the other."""

import asyncio

from chaos.simulation.links import Cut
from chaos.simulation.world import until
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import NodeId
from dynamo.core.versioning.siblings import EMPTY
from tests.simulation.support.accidents import startup_refusal
from tests.simulation.support.asking import seen_in
from tests.simulation.support.copies import copies_by_node

BOTH_SIDES = "both_sides"

RESOLVED_S_MAX = 40.0


def split(world, side, other, mode=Cut.REFUSE):
    """Cut all links between two sides."""
    for node in side:
        for another in other:
            world.network.cut(node, another, mode)
            world.network.cut(another, node, mode)


async def remove(world, at, names):
    """Remove nodes, as soon as the asked one misses them."""
    await until(lambda: world.node(at).view.reachable.isdisjoint(names), within_s=30, every_s=0.1)
    for name in map(NodeId, names):
        await world.call(at, lambda node, name=name: node.removal.remove(name, even_if_up=False))


def on_any_disk(world, key):
    """The values of a key on all running nodes together."""
    state = EMPTY
    for copy, _ in copies_by_node(world, key).values():
        state = state.merge(decode_siblings(copy or b""))
    return seen_in(state).values


async def remove_on_both_sides(world, keys):
    """Returns what went wrong: one whole side must stop, the other serve, and no value be gone."""
    rng = world.rng("sides")
    before = {key: on_any_disk(world, key) for key in keys}
    holders = sorted(next(world.running_nodes()).view.placement.voters)
    names = rng.sample(holders, len(holders))
    if len(names) < 2:
        return []
    at = rng.randrange(1, len(names))
    sides = names[:at], [name for name in world.names if name not in names[:at]]
    split(world, *sides, rng.choice(list(Cut)))
    for side, other in (sides, sides[::-1]):
        await remove(world, rng.choice(side), rng.sample(other, rng.randint(1, len(other))))
    await asyncio.sleep(rng.uniform(3, 10))
    world.network.heal_all()
    larger, smaller = sorted(map(sorted, sides), key=lambda side: (-len(side), side))
    machines = world.machines
    await until(
        lambda: all(startup_refusal(machines[name]) for name in smaller),
        within_s=RESOLVED_S_MAX,
        every_s=1,
    )
    return [
        *(f"{name} of the larger side stopped" for name in larger if not machines[name].is_serving),
        *(f"{key} is gone" for key, values in before.items() if on_any_disk(world, key) != values),
        *(
            []
            if any(world.node(name).gate.split_brain_nodes for name in larger)
            else ["nobody says so"]
        ),
    ]
