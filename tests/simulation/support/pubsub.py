"""Publishes and subscribes through the Redis port of simulated nodes."""

from dynamo.core.support.metrics import values_by_name
from tests.simulation.support.sockets import RedisSocket


async def subscribed(world, node, channel="c"):
    socket = RedisSocket(world, node)
    assert (await socket.ask("SUBSCRIBE", channel))[0] == "subscribe"
    return socket


async def publish(world, node, text, channel="c"):
    return await RedisSocket(world, node).ask("PUBLISH", channel, text)


def texts(socket):
    return [text for _, text in socket.messages]


def counted(world, node, name):
    return values_by_name(one for one in world.node(node).metrics if one.name == name)[
        f"{name}_total"
    ]
