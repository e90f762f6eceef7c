"""Monitoring commands: INFO, CLIENT LIST and SLOWLOG."""

import pytest
from redis._parsers.helpers import parse_client_info, parse_info

from dynamo.core.ids import Bucket
from dynamo.core.users.permissions import Permission
from dynamo.features.redis.server import activity
from dynamo.node.reports import keyspace
from tests.support.redis_client import encode_command, front_end
from tests.unit.features.redis.server.users import user
from tests.unit.http.nodes import until

OWNER = ("AUTH", "local-admin", "of this start")


@pytest.fixture(autouse=True)
def _nothing_is_cached(monkeypatch):
    monkeypatch.setattr(keyspace, "FRESH_S", 0)


@pytest.fixture
def _all_is_slow(monkeypatch):
    monkeypatch.setattr(activity, "SLOW_S", 0)
    monkeypatch.setattr(activity, "SLOW_PER_S_MAX", 10**6)


async def info(client, *sections):
    return parse_info(await client.ask("INFO", *sections))


async def clients(client, *options):
    listed = await client.ask("CLIENT", "LIST", *options)
    return [parse_client_info(line) for line in listed.splitlines()]


async def slow(client):
    return [b" ".join(entry[3]) for entry in reversed(await client.ask("SLOWLOG", "GET", -1))]


async def test_info_counts_the_live_keys_of_each_database():
    async with front_end() as at:
        await at.client.pipeline(("MSET", "a", 1, "gone", 1, "k" * 600, 1), ("DEL", "gone"))
        await at.client.pipeline(("SET", "b", 1, "EX", 10), ("SET", "c", 1, "EX", 30))
        await at.client.pipeline(("SELECT", 10), ("HSET", "h", 1, 1, 2, 2), ("SELECT", 1))
        await at.client.pipeline(("SET", "gone", 1), ("DEL", "gone"))
        found = await info(at.client, "keyspace", "dynamo")
        assert found.pop("db0") == {"keys": 4, "expires": 2, "avg_ttl": pytest.approx(20_000, 0.2)}
        assert found == {
            "db10": {"keys": 1, "expires": 0, "avg_ttl": 0},
            "dynamo_keyspace_scope": "cluster",
            "dynamo_keyspace_accuracy": "counted",
            "dynamo_other_sections_scope": "node",
        }
        *_, (in_multi,) = await at.client.pipeline(("MULTI",), ("INFO",), ("EXEC",))
        assert b"db0:keys=4," in in_multi


@pytest.mark.parametrize("keys_max", [600, 150], ids=["some partitions", "a part of one"])
async def test_info_estimates_large_database_and_counts_small_one(monkeypatch, keys_max):
    monkeypatch.setattr(keyspace, "KEYS_MAX", keys_max)
    async with front_end() as at:
        await at.client.ask("MSET", *(word for key in range(1600) for word in (key, 1)))
        await at.client.ask("DEL", *sorted(map(str, range(1600)))[:400])
        await at.client.pipeline(("SELECT", 1), ("MSET", "a", 1, "b", 1))
        looked_at, tombstone_at = [], at.node.stores.deleted.entry_at
        at.node.stores.deleted.entry_at = lambda one: looked_at.append(one) or tombstone_at(one)
        found = await info(at.client)
        assert found["db0"]["keys"] == pytest.approx(1200, rel=0.2)
        assert (found["db1"]["keys"], found["dynamo_keyspace_accuracy"]) == (2, "estimated")
        assert len(looked_at) <= keys_max + 2


async def test_info_shows_the_size_of_a_database_only_with_a_grant():
    async with front_end(logins="required") as at:
        await at.client.pipeline(OWNER, ("SET", "a", 1), ("SELECT", 1), ("SET", "a", 1))
        for permission, shown in (
            (Permission.GET, []),
            (Permission.LIST_KEYS, ["db0"]),
            (Permission.OBSERVE, ["db0", "db1"]),
        ):
            await at.client.ask("AUTH", *await user(at, permission.name.lower(), [permission]))
            assert [*await info(at.client, "keyspace")] == shown


async def test_info_counts_hits_and_misses_as_redis_does():
    reads = [("GET", "a"), ("HGET", "a", 1), ("GETEX", "a", "EX", 9), ("GET", "no"), ("TTL", "no")]
    writes = [("SET", "a", 1), ("INCR", "n"), ("DEL", "no"), ("EXPIRE", "a", 9)]
    async with front_end() as at:
        for words in (*writes, *reads):
            await at.client.ask(*words)
        await at.client.pipeline(*reads, ("MGET", "a", "a", "no"), ("GETDEL", "no"))
        await at.client.pipeline(("MULTI",), ("INCR", "n"), ("GET", "n"), ("EXEC",))
        await at.client.pipeline(("EVALSHA", "0" * 40, 0), ("RENAME", "n", "m"))
        found = await info(at.client, "stats")
        assert (found["keyspace_hits"], found["keyspace_misses"]) == (3 + 3 + 2 + 1, 2 + 2 + 1 + 1)


async def test_info_counts_calls_bytes_rejected_connections_and_removed_keys():
    async with front_end(connections_max=1) as at:
        await at.client.ask("GET", "a")
        await at.client.pipeline(("GET", "a"), ("GET",))
        async with at.another() as refused:
            await refused.read()
        counters = at.node.stats.counters
        counters.expired_keys_collected, counters.evicted_keys = 3, 5
        found = await info(at.client, "all")
        sent = (
            2 * encode_command("GET", "a") + encode_command("GET") + encode_command("INFO", "all")
        )
        answered = 2 * b"$-1\r\n" + b"-ERR wrong number of arguments for 'get' command\r\n"
        assert found["total_net_input_bytes"] == len(sent)
        assert found["total_net_output_bytes"] == len(answered)
        assert (found["cmdstat_get"]["calls"], found["rejected_connections"]) == (2, 1)
        assert (found["expired_keys"], found["evicted_keys"]) == (3, 5)
        assert "cmdstat_get" not in await info(at.client)


async def test_eviction_policy_follows_selected_database():
    async with front_end() as at:
        assert not await at.api.buckets.change_properties(
            Bucket(b"redis", b"1"), {"eviction": "volatile-ttl"}
        )
        for number, policy in enumerate(("noeviction", "volatile-ttl")):
            await at.client.ask("SELECT", number)
            assert (await info(at.client, "memory"))["maxmemory_policy"] == policy
            assert (await at.client.ask("CONFIG", "GET", "maxmemory-policy"))[1] == policy.encode()


async def test_permission_error_names_grant_scope():
    async with front_end(logins="required") as at:
        await at.client.ask("AUTH", *await user(at, "web"))
        assert (await at.client.ask("SLOWLOG", "LEN")).endswith("'dynamo.observe' on any")


async def test_client_list_describes_each_connection_while_it_is_open():
    async with front_end() as at:
        async with at.another() as worker, at.another() as listener:
            await worker.pipeline(("SELECT", 3), ("CLIENT", "SETNAME", "w1"), ("MULTI",), ("PING",))
            await listener.ask("SUBSCRIBE", "+sdown")
            await at.client.ask("CLIENT", "SETINFO", "lib-name", "a b\nid=9")
            me, other, third = await clients(at.client)
            address = "{}:{}".format(*worker.writer.get_extra_info("sockname"))
            wanted = {"addr": address, "name": "w1", "db": 3, "multi": 1, "flags": "x"}
            assert other.items() >= (wanted | {"cmd": "ping", "user": "default"}).items()
            assert (me["lib-name"], me["cmd"], third["sub"]) == ("a?b?id=9", "client|list", 1)
            assert parse_client_info(await at.client.ask("CLIENT", "INFO"))["id"] == me["id"]
            for options in (("TYPE", "pubsub"), ("ID", third["id"], 99)):
                assert [one["id"] for one in await clients(at.client, *options)] == [third["id"]]
        await until(lambda: at.server.totals.open_count == 1)
        assert len(await clients(at.client)) == 1
        for wrong in (("TYPE", "x"), ("ID", "x"), ("ID",), ("junk",)):
            assert (await at.client.ask("CLIENT", "LIST", *wrong)).code == "ERR"


async def test_client_list_shows_other_users_only_with_observe_grant():
    async with front_end(logins="required") as at, at.another() as other, at.another():
        await other.ask("AUTH", *await user(at, "prometheus", [Permission.OBSERVE]))
        await at.client.ask("AUTH", *await user(at, "web", [Permission.GET]))
        assert [one["user"] for one in await clients(at.client)] == ["web"]
        assert await clients(at.client, "ID", 2) == []
        assert [one["user"] for one in await clients(other)] == ["web", "prometheus", ""]


@pytest.mark.usefixtures("_all_is_slow")
async def test_slowlog_and_client_list_omit_values_and_passwords():
    async with front_end(logins="trial") as at:
        await at.client.pipeline(
            ("HELLO", 2, "AUTH", "default", "secret"),
            ("AUTH", "secret", "in the wrong place"),
            ("MSET", "a", "secret", "b", "secret"),
            ("EVAL", "return 'secret'", 1, "k", "secret"),
            ("SCRIPT", "LOAD", "return 'secret'"),
            ("ECHO", "secret"),
            ("KEYS", "a*"),
        )
        assert await slow(at.client) == [
            b"HELLO ... (4 more arguments)",
            b"AUTH ... (2 more arguments)",
            b"MSET a b ... (2 more arguments)",
            b"EVAL k ... (3 more arguments)",
            b"SCRIPT LOAD ... (1 more arguments)",
            b"ECHO ... (1 more arguments)",
            b"KEYS a*",
        ]
        assert b"secret" not in await at.client.ask("CLIENT", "LIST")
        assert "secret" not in repr(at.server.totals.activity.slow)


@pytest.mark.usefixtures("_all_is_slow")
async def test_slowlog_shows_keys_only_with_list_keys_grant():
    async with front_end(logins="required") as at:
        await at.client.pipeline(OWNER, ("GET", "of0"), ("SELECT", 1), ("GET", "of1"))
        await at.client.ask(
            "AUTH", *await user(at, "op", [Permission.OBSERVE, Permission.LIST_KEYS])
        )
        gets = [line for line in await slow(at.client) if line.startswith(b"GET")]
        assert gets == [b"GET of0", b"GET ... (1 more arguments)"]


@pytest.mark.usefixtures("_all_is_slow")
async def test_slowlog_is_bounded_and_can_be_reset():
    async with front_end() as at:
        await at.client.pipeline(*[("PING",)] * 200)
        await at.client.ask("MGET", *(b"%d" % number * 5000 for number in range(9)))
        newest, *others = await at.client.ask("SLOWLOG", "GET")
        assert (newest[0], len(others), await at.client.ask("SLOWLOG", "LEN")) == (200, 9, 128)
        assert len(b"".join(newest[3])) < 1300
        assert (await at.client.ask("SLOWLOG", "GET", -2)).code == "ERR"
        in_order = ("SLOWLOG", "LEN"), ("SLOWLOG", "RESET"), ("SLOWLOG", "GET")
        assert await at.client.pipeline(*in_order) == [128, "OK", []]


async def test_slowlog_is_sampled_under_overload(monkeypatch):
    monkeypatch.setattr(activity, "SLOW_S", 0)
    async with front_end() as at:
        at.api.stopwatch_s = lambda: 0.0
        async with at.another() as client:
            await client.pipeline(*[("PING",)] * 1000)
        assert 128 <= at.server.totals.activity.slow_total < 128 + 64


async def test_slowlog_measures_client_wait_time():
    async with front_end() as at:
        now_s, read = [0.0], at.api.objects.datatype_content_of

        def slowly(request):
            now_s[0] += 0.25 * (request.key.key == b"slow")
            return read(request)

        at.api.stopwatch_s, at.api.objects.datatype_content_of = lambda: now_s[0], slowly
        async with at.another() as client:
            await client.ask("CLIENT", "SETNAME", "web")
            for key in ("quick", "slow", "quick"):
                await client.ask("GET", key)
                now_s[0] += 10
            ((_, _, took_us, words, _, name),) = await client.ask("SLOWLOG", "GET")
            assert (took_us, words, name) == (250_000, [b"GET", b"slow"], b"web")
            assert (await info(client, "commandstats"))["cmdstat_get"]["usec"] == 250_000


async def test_config_set_eviction_policy_suggests_bucket_update():
    async with front_end() as at:
        reply = await at.client.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
        assert "dynamo bucket update --type redis N" in reply
