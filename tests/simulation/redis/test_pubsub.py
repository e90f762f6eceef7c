"""Pub/sub between nodes: delivery, message cost and behaviour under faults."""

import asyncio

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.errors import DeadlineExceeded
from dynamo.features.redis.messages.pubsub import DeliverMessages
from dynamo.features.redis.node.pubsub import feed
from dynamo.features.redis.node.pubsub.broker import Broker
from dynamo.node.calls import call
from tests.planted import pubsub_bugs
from tests.simulation.support.pubsub import counted, publish, subscribed, texts
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sockets import RedisSocket
from tests.simulation.swarm import runner

CALM = WorldOptions(partitions=8, weather=LatencyProfile(spike_share=0))


def in_cluster(story):
    async def started(world):
        for machine in world.machines.values():
            machine.settings = {"redis_port": 6379}
        await world.start_all()
        await asyncio.sleep(0.1)
        await story(world)

    in_world(0, CALM, started)


def test_message_is_sent_once_and_only_to_nodes_with_subscribers():
    async def story(world):
        sockets = [await subscribed(world, "n2") for _ in range(3)]
        assert [await publish(world, "n1", "m", channel) for channel in "cd"] == [3, 0]
        assert [*map(texts, sockets)] == [["m"]] * 3
        for socket in sockets:
            await socket.ask("UNSUBSCRIBE")
        assert await publish(world, "n1", "m") == 0
        assert counted(world, "n1", "messages_forwarded") == 1

    in_cluster(story)


@pytest.mark.parametrize("mode", Cut)
def test_messages_reach_only_reachable_subscribers_during_network_partition(mode):
    async def story(world):
        near, far = await subscribed(world, "n2"), await subscribed(world, "n3")
        for other in ("n1", "n2"):
            world.network.cut(other, "n3", mode)
            world.network.cut("n3", other, mode)
        await asyncio.sleep(0.01)  # a reset takes its time too
        await publish(world, "n1", "unnoticed")
        new = await subscribed(world, "n3", "d")
        await asyncio.sleep(4)
        assert [await publish(world, node, node) for node in ("n1", "n3")] == [1, 1]
        await world.heal_all()
        for channel in "cd":
            await publish(world, "n1", "healed", channel)
        assert texts(near) == ["unnoticed", "n1", "healed"]
        assert (texts(far), texts(new)) == (["n3", "healed"], ["healed"])
        assert [counted(world, node, "messages_dropped") for node in ("n1", "n3")] == [2, 1]

    in_cluster(story)


def test_no_message_is_lost_while_node_loads_subscriptions(monkeypatch):
    monkeypatch.setattr(feed, "CHANGES_MAX", 1)

    async def story(world):
        await world.stop("n1")
        socket = RedisSocket(world, "n2")
        await socket.pipeline(*(("SUBSCRIBE", number) for number in range(300)))
        await world.start("n1")
        await world.call("n1", lambda node: node.wait_until_joined())
        await publish(world, "n1", "m", 299)
        assert world.node("n1").installed[Broker].polls.unsynced_peers()
        assert texts(socket) == ["m"]

    in_cluster(story)


def test_first_script_on_node_without_redis_port_counts_subscribers():
    async def story(world):
        world.machines["n1"].settings = {"redis_port": 6379}
        await world.start_all()
        socket = await subscribed(world, "n1")
        script = "return redis.call('publish', 'c', 'm')"
        for number in range(10):  # their keys have different coordinators
            assert await redis(world, "n1", ("EVAL", script, "1", f"k{number}")) == [1]
        assert len(texts(socket)) == 10

    in_world(0, CALM, story)


def test_paused_node_delays_only_the_first_subscription():
    async def story(world):
        world.pause("n3")
        began_s = world.loop.time()
        sockets = [await subscribed(world, "n1") for _ in range(5)]
        assert world.loop.time() - began_s < feed.CONFIRM_S_MAX + 0.1
        await world.heal_all()
        assert await publish(world, "n3", "m") == len(sockets)

    in_cluster(story)


def test_gateway_supports_publish_and_subscribe():
    async def story(world):
        await world.start(gateway := world.add_machine(weight=0, redis_port=6379))
        await world.wait_until_healthy()
        sockets = [await subscribed(world, node) for node in (gateway, "n1")]
        assert [await publish(world, node, node) for node in (gateway, "n2")] == [2, 2]
        assert [*map(texts, sockets)] == [[gateway, "n2"]] * 2

    in_cluster(story)


def test_out_of_order_batch_is_dropped():
    async def story(world):
        def send(sequence):
            batch = DeliverMessages(b"source", sequence, [(b"c", b"%d" % sequence)])
            return world.call("n1", lambda node: call(node.dispatch.send, "n2", batch, 1))

        socket = await subscribed(world, "n2")
        await send(2)
        with pytest.raises(DeadlineExceeded):
            await send(1)
        assert texts(socket) == ["2"]

    in_cluster(story)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "rule", "first_seed"),
    [
        (pubsub_bugs.subscriptions_are_confirmed_at_once, "arrives", 0),
        (pubsub_bugs.messages_pass_their_confirmation, "subscribed", 0),
        (pubsub_bugs.batches_are_grouped_by_channel, "once", 0),
        (pubsub_bugs.scripts_publish_while_they_run, "refused", 0),
        (pubsub_bugs.subscriptions_outlive_their_node, "count", 2),
    ],
)
def test_swarm_detects_planted_bug(bug, rule, first_seed):
    seeds = range(first_seed, first_seed + 20)
    with bug():
        found = (one for seed in seeds for one in runner.run(seed, only="pubsub").violations)
        assert any(violation.rule == rule for violation in found)
