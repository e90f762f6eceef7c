"""Applies the active faults to real node processes and to their links."""

from dataclasses import replace

from chaos.clusters.proxies.mesh import Mesh
from chaos.clusters.real.startup import CLIENTS
from chaos.faults import links
from chaos.faults.active import CUTS, ActiveFaults
from chaos.faults.fault import LOST_REPLY
from chaos.faults.links import CutKind, Link, LinkEffect, Toxic
from dynamo.local.node_process import NodeProcess, ProcessState


async def apply_process_faults(node: NodeProcess, faults: ActiveFaults) -> None:
    """Kill, start, pause or resume a node, and set its clock offset, to match the active faults."""
    clock = faults.faults_by_node("clock").get(node.name)
    offset_s = float(clock.offset_s if clock else 0)
    is_killed = node.name in faults.faults_by_node("kill")
    if is_killed:
        await node.kill()
    if offset_s != node.config.clock_offset_s:  # a node reads the offset only when it starts
        await node.stop()
        node.reconfigure(lambda config: replace(config, clock_offset_s=offset_s))
    if is_killed:
        return
    if node.pid is None:
        await node.start()
    if node.state is ProcessState.STARTING:
        await node.ready()
    if node.name in faults.faults_by_node("pause"):
        node.pause()
    else:
        node.resume()


async def apply_link_faults(mesh: Mesh, faults: ActiveFaults) -> None:
    """Configure the proxy of every link to match the active faults."""
    toxics: dict[Link, list[Toxic]] = {}
    for way, fault in faults.faults_by_direction("delay").items():
        for link, stream in way.streams if fault.delay_ms else ():
            toxics.setdefault(link, []).append(links.latency(stream, fault.delay_ms))
    for node in faults.faults_by_node("lose-replies"):
        toxics |= {Link(client, node): [LOST_REPLY] for client in CLIENTS}
    cuts = links.cut(faults.faults_by_direction(*CUTS), CutKind.DROP, mesh.links)
    disturbed = links.disturb_each("fault", toxics).toxics
    # A dead node refuses connections, which tells a client that its request had no effect.
    dead = faults.faults_by_node("kill")
    effect = LinkEffect(
        refused=frozenset(link for link in mesh.client_links if link.target in dead),
        toxics={
            link: {**disturbed.get(link, {}), **cuts.toxics.get(link, {})}
            for link in {*disturbed, *cuts.toxics}
        },
    )
    await mesh.apply("faults", effect)
