"""Machines that are half alive: they answer heartbeats, but their disk or network falls behind."""

import asyncio

HANG = "hang"
CRAWL = "crawl"
SLOW = "slow"
SICKNESS = (HANG, CRAWL, SLOW)


async def fall_sick(world, kind, rng, lasts_s):
    """One machine is sick for a while. Returns whether it was well before."""
    machine = world.machines[rng.choice(world.names)]
    now_s = world.loop.time
    if machine.is_sick:
        return False
    until_s = now_s() + lasts_s
    delay_s = rng.choice([0.3, 0.7, 1.5])
    links = world.network.links_among(world.machines) if kind == SLOW else []
    links = [link for link in links if machine.name in (link.source, link.target)]
    if kind != SLOW:
        delay_s = lasts_s if kind == HANG else 3 * delay_s
        if kind == HANG and machine.engine and machine.engine.is_cold and rng.random() < 0.5:
            kind = "its reads hang"
            usual_s = machine.engine.read_s
            machine.engine.read_s = lambda: max(usual_s(), until_s - now_s())
        else:
            machine.stall_s = lambda: max(min(delay_s, until_s - now_s()), 0)
    world.note_fault(machine.name, f"{machine.name} is sick: {kind}, by {delay_s:.1f} s")
    machine.is_sick = True
    for link in links:
        link.base_s += delay_s
    await asyncio.sleep(lasts_s)
    for link in links:
        link.base_s -= delay_s
    machine.is_sick = False
    world.note_fault(machine.name, f"{machine.name} is well")
    return True


def slow_network(world, name, delay_s=0.7):
    for link in world.network.links_among(world.machines):
        if name in (link.source, link.target):
            link.base_s = delay_s
