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
    metrics = [metric for metric in world.node(node).metrics if metric.name == name]
    return values_by_name(metrics)[f"{name}_total"]
