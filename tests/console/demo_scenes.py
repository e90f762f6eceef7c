"""Requests on the demo page whose sequence diagrams are tested, and shown in the manual.

Each scene ends with its diagram on the page, and returns the request's trace. The primaries of
`carts/ann`, the default key, are n5, n2 and n4.
"""

from chaos.faults.fault import Fault


async def healthy_write(tab, cluster):
    return await tab.send("Put", "n1", value="jam")


async def sloppy_write(tab, cluster):
    await cluster.inject(Fault.parse("split n1,n2"))
    await tab.shows("Partitioned", "h1")
    return await tab.send("Put", "n1", value="milk")


async def rejected_strict_read(tab, cluster):
    await cluster.inject(Fault.parse("split n1,n2"))
    await tab.shows("Partitioned", "h1")
    return await tab.send("Get", "n1", mode="strict")


async def read_repair(tab, cluster):
    """Only n3 can reach n2, so neither n1's hint nor anti-entropy repairs n2 before the read."""
    await tab.send("Get", "n5")
    await tab.send("Put", "n5", value="jam")
    await cluster.inject(Fault.parse("cut n2 n1,n4,n5"))
    await tab.shows("3 links cut", "h1")
    await tab.send("Get", "n5")
    await tab.send("Put", "n5", value="tea")
    return await tab.send("Get", "n3")


SCENES = healthy_write, sloppy_write, rejected_strict_read, read_repair
