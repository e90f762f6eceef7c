"""A node as a Sentinel. Its peers exist only in what the tests tell it of them."""

from collections import Counter
from unittest.mock import Mock

import pytest

from chaos.clusters.local.ports import free_ports
from dynamo.api.logins import ConnectionOrigin
from dynamo.api.readiness import FrontEnd
from dynamo.core.ids import Address, Bucket
from dynamo.errors import BadRequest
from dynamo.features.redis.server import connection, failover
from tests.support.redis_client import CLOSED, front_end
from tests.unit.http.nodes import add_members

ADDRESS = ("SENTINEL", "get-master-addr-by-name", "alone")
SWITCH = b"+switch-master"
N2, N3 = {"n2": Address("b.example", 2)}, {"n3": Address("c.example", 3)}


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr(failover, "CHECK_INTERVAL_S", 0.005)


def sentinel(**settings):
    advertised = {"redis_advertise_host": "a.example", "redis_advertise_port": 1}
    return front_end(redis_port=free_ports(1)[0], **advertised, **settings)


def fields(reply):
    return dict(zip(reply[::2], reply[1::2], strict=True))


async def news(client):
    """The next message, but for those of the node's own start."""
    while (message := await client.read())[-1].endswith(b"a.example 1"):
        pass
    return message


def cut_off(at):
    add_members(at.node, n2=(1, 2, 3), n3=(4, 5, 6))


async def test_master_is_advertised_address_under_cluster_name():
    async with sentinel() as at:
        assert await at.client.ask(*ADDRESS) == [b"a.example", b"1"]
        (master,) = await at.client.ask("SENTINEL", "MASTERS")
        wanted = {b"name": b"alone", b"ip": b"a.example", b"port": b"1", b"flags": b"master"}
        assert fields(master).items() >= wanted.items()
        assert await at.client.ask("SENTINEL", "SENTINELS", "alone") == []
        assert "'alone'" in await at.client.ask("SENTINEL", "MASTER", "mymaster")


async def test_unknown_master_returns_null_and_is_logged_once(caplog):
    async with sentinel() as at:
        for protocol, null in ((2, b"*-1\r\n"), (3, b"_\r\n")):
            at.client.send(("HELLO", protocol), ("ECHO", "next"), (*ADDRESS[:2], b"my\xffmaster"))
            await at.client.reader.readuntil(b"next\r\n")
            assert await at.client.reader.readline() == null
    assert [record.master for record in caplog.records if hasattr(record, "asked")] == ["alone"]


async def test_replicas_are_other_nodes_or_self_when_alone():
    async def replicas(word):
        listed = [fields(one) for one in await at.client.ask("SENTINEL", word, "alone")]
        assert {(one[b"flags"], one[b"master-link-status"]) for one in listed} == {
            (b"slave", b"ok")
        }
        master = fields(await at.client.ask("SENTINEL", "MASTER", "alone"))
        assert int(master[b"num-slaves"]) == len(listed)
        return sorted(one[b"port"] for one in listed)

    async with sentinel() as at:
        assert await replicas("REPLICAS") == [b"1"]
        everyone = at.api.readiness.redis_nodes() | N2 | N3
        at.api.readiness.redis_nodes = lambda: everyone
        _, port = await at.client.ask(*ADDRESS)
        assert await replicas("SLAVES") == sorted({b"1", b"2", b"3"} - {port})


async def test_default_info_omits_role_for_ioredis():
    async with sentinel() as at:
        await at.client.ask("CLIENT", "SETINFO", "LIB-NAME", "ioredis(app)")
        assert b"role:" not in await at.client.ask("info")
        assert b"role:master" in await at.client.ask("info", "replication")


async def test_clients_are_balanced_and_reassigned_only_if_their_node_fails(monkeypatch):
    async with sentinel() as at:
        everyone = at.api.readiness.redis_nodes() | N2 | N3

        async def ports(nodes):
            at.api.readiness.redis_nodes, found = lambda: nodes, []
            for number in range(30):
                origin = ConnectionOrigin(f"10.1.0.{number}", is_local=False, is_encrypted=False)
                monkeypatch.setattr(connection, "origin_of", lambda _, origin=origin: origin)
                async with at.another() as client:
                    found.append((await client.ask(*ADDRESS))[1])
            return found

        before = await ports(everyone)
        assert min(Counter(before)[port] for port in (b"1", b"2", b"3")) >= 5
        others = await at.client.ask("SENTINEL", "SENTINELS", "alone")
        assert {fields(one)[b"name"] for one in others} == {b"n2", b"n3"}
        del everyone["n2"]
        moved = {old for old, new in zip(before, await ports(everyone), strict=True) if old != new}
        assert moved == {b"2"}


async def test_switch_master_event_repeats_until_no_node_is_available():
    async with sentinel() as at, at.another() as by_pattern:
        assert await at.client.ask("SUBSCRIBE", "+switch-master") == [b"subscribe", SWITCH, 1]
        assert await by_pattern.ask("PSUBSCRIBE", "*") == [b"psubscribe", b"*", 1]
        at.api.readiness.redis_nodes = lambda: N2
        moved = b"alone a.example 1 b.example 2"
        assert [await news(at.client), await news(at.client)] == [[b"message", SWITCH, moved]] * 2
        assert (await news(by_pattern))[2] == b"+odown"
        assert await news(by_pattern) == [b"pmessage", b"*", SWITCH, moved]
        at.api.readiness.redis_nodes = dict
        assert await at.client.read() == CLOSED


async def test_sdown_and_odown_events_are_published(monkeypatch):
    monkeypatch.setattr(failover, "REPEAT_LOOKS", 0)
    async with sentinel() as at:
        await at.client.ask("PSUBSCRIBE", "[-+]sdown")
        await at.client.ask("PSUBSCRIBE", "[-+]odown")
        at.api.readiness.redis_nodes = lambda: N2
        assert [(await at.client.read())[2:] for _ in range(3)] == [
            [b"+sdown", b"master alone a.example 1"],
            [b"+odown", b"master alone a.example 1 #quorum 1/1"],
            [b"-sdown", b"slave b.example:2 b.example 2 @ alone a.example 1"],
        ]


async def test_sentinel_channels_are_supported_but_keyspace_events_are_not():
    async with front_end() as at:
        assert (
            await at.client.ask("SUBSCRIBE", "+sdown", "__keyspace@0__:k")
        ).code == "UNSUPPORTED"
        assert (await at.client.ask("PSUBSCRIBE", "__keyevent@0__:*")).code == "UNSUPPORTED"
        assert await at.client.ask("SUBSCRIBE", "+sdown", "-sdown") == [b"subscribe", b"+sdown", 1]
        assert await at.client.read() == [b"subscribe", b"-sdown", 2]
        assert await at.client.ask("PING") == [b"pong", b""]
        assert "Can't execute 'get'" in await at.client.ask("GET", "k")
        assert await at.client.ask("PUNSUBSCRIBE") == [b"punsubscribe", None, 2]
        assert await at.client.ask("UNSUBSCRIBE") == [b"unsubscribe", b"+sdown", 1]
        assert await at.client.read() == [b"unsubscribe", b"-sdown", 0]
        assert await at.client.ask("GET", "k") is None


@pytest.mark.parametrize(
    ("command", "codes"),
    [
        (ADDRESS, []),
        (("HELLO", 3), []),
        (("GET", "k"), ["TRYAGAIN"]),
        (("INCR", "k"), ["TRYAGAIN"]),
    ],
)
async def test_isolated_node_closes_existing_and_new_connections(command, codes):
    async with sentinel(n_val=3) as at:
        cut_off(at)
        assert await at.client.read() == CLOSED
        async with at.another() as client:
            assert b"role:master" in await client.ask("INFO")
            client.send(command)
            assert [(await client.read()).code for _ in codes] == codes
            assert await client.read() == CLOSED


async def test_isolated_node_keeps_clients_of_sloppy_database():
    async with sentinel(n_val=3) as at, at.another() as strict:
        loose = {"sloppy_quorum": True, "r": 1, "w": 1, "dw": 1}
        assert not await at.api.buckets.change_properties(Bucket(b"redis", b"1"), loose)
        assert await at.client.ask("SELECT", 1) == "OK"
        cut_off(at)
        assert await strict.read() == CLOSED
        assert await at.client.ask("SET", "k", 1) == "OK"
        assert b"redis" in await at.client.ask("HELLO", 2)


async def test_isolated_node_keeps_publishers_and_subscribers():
    async with sentinel(n_val=3) as at, at.another() as listener, at.another() as other:
        await listener.ask("SUBSCRIBE", "c")
        await at.client.ask("PUBLISH", "d", "m")
        cut_off(at)
        assert await other.read() == CLOSED
        assert await at.client.ask("PUBLISH", "c", "m") == 1
        assert await listener.read() == [b"message", b"c", b"m"]


async def test_starting_node_closes_sentinel_connection():
    async with sentinel(joins=False) as at:
        assert await at.client.ask(*ADDRESS) == CLOSED


async def test_sentinel_explains_why_no_node_serves_databases(monkeypatch):
    async with sentinel() as at:
        unusable = Mock(side_effect=BadRequest("activate the bucket type"))
        monkeypatch.setattr(at.api.readiness, "require_redis_databases", unusable)
        assert "activate the bucket type" in await at.client.ask(*ADDRESS)


async def test_node_keeps_clients_while_half_the_members_are_reachable():
    async with sentinel(n_val=3) as at:
        add_members(at.node, n2=(1, 2), n3=(3, 4), n4=(5, 6))
        at.node.view.reachable.add("n3")
        assert "quorums" in at.api.readiness.why_not_ready(FrontEnd.REDIS)
        assert (await at.client.ask("HELLO", 2))[:2] == [b"server", b"redis"]
        assert await at.client.ask(*ADDRESS) == [b"a.example", b"1"]
        at.node.view.reachable.remove("n3")
        assert await at.client.read() == CLOSED
