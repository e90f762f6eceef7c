"""What commands answer, and what their errors say about their effect."""

import asyncio
import logging
from random import Random

import pytest

from dynamo.api import keys
from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.ids import Bucket, Key, generation_tag
from dynamo.core.support.metrics import values_by_name
from dynamo.core.values import Value
from dynamo.errors import OutcomeUnknown, QuorumError
from dynamo.resp import plans
from dynamo.resp.commands.table import COMMANDS
from tests.conformance.redis.replay import EDGES, differences
from tests.search import SEARCH, sized
from tests.support.redis_client import HeldUpdates, encoded, front_end
from tests.unit.http.nodes import BUCKET_TYPES, HeldReads, until

DEFINITE = QuorumError("W", needed=2, got=1, definite=True)


def fail_updates(at, errors):
    """Updates of these keys raise these errors."""
    held = HeldUpdates(at)
    write = held._slow_path
    held.let_go.set()

    async def failing(request):
        request.error = errors.get(request.key.key)
        if request.error is None:
            await write(request)

    held._slow_path = failing


async def test_edge_values_options_and_wrong_types_are_answered_as_by_redis():
    async with front_end() as at:
        address = ("127.0.0.1", at.server.port)
        assert await asyncio.to_thread(list, differences(address, EDGES)) == []


async def test_damaged_input_never_fails_inside(caplog):
    rng = Random(SEARCH.seed)
    words = ["k", "", "0", "-1", 2**63, "EX", "GET", "MATCH", "[", "TYPE", "AUTH", b"\xff\r\n"]
    async with front_end() as at:
        for _ in range(sized(40, thorough=2000)):
            names = [one.name.split("|") for one in rng.choices(COMMANDS, k=12)]
            commands = [encoded(*name, *rng.choices(words, k=rng.randrange(4))) for name in names]
            data = bytearray(b"".join(commands))
            data[rng.randrange(len(data))] = rng.choice(b"*$\r\n-9\xff")
            async with at.another() as talk:
                talk.writer.write(data)
                talk.writer.write_eof()
                assert b"internal error" not in await talk.reader.read()
        await until(lambda: at.server.totals.open_count == 1)
        assert at.api.admission.in_flight == at.server.totals.input_bytes == 0
    assert [record for record in caplog.records if record.levelno >= logging.ERROR] == []


@pytest.mark.parametrize("name", ["FCALL", "XADD", "SUNIONSTORE", "SPUBLISH", "WAIT"])
async def test_what_the_store_cannot_do_is_refused_with_a_reason(name):
    async with front_end() as at:
        assert (await at.talk.ask(name, "k", 1)).startswith(f"UNSUPPORTED {name} is not ")


async def test_a_refusal_begins_with_err_only_where_redis_refuses_too():
    only_here = [("SETBIT", "k", 1, 1), ("CONFIG", "SET", "save", ""), ("SET", "", 1)]
    in_redis_too = [("CLUSTER", "INFO"), ("CLIENT", "MAINT_NOTIFICATIONS"), ("RENAME", "a", "b")]
    async with front_end() as at:
        assert {reply.code for reply in await at.talk.pipeline(*only_here)} == {"UNSUPPORTED"}
        assert {reply.code for reply in await at.talk.pipeline(*in_redis_too)} == {"ERR"}
        at.node.view.level = 1
        assert (await at.talk.ask("SET", "a", 1)).code == "UNSUPPORTED"


async def test_reset_makes_a_connection_as_new():
    async with front_end() as at:
        await at.talk.pipeline(("SELECT", 1), ("SET", "a", 1), ("CLIENT", "SETNAME", "x"))
        *_, reset = await at.talk.pipeline(("MULTI",), ("SET", "a", 2), ("RESET",))
        assert reset == "RESET"
        await at.talk.pipeline(("SUBSCRIBE", "+sdown"), ("RESET",))
        assert await at.talk.pipeline(("GET", "a"), ("CLIENT", "GETNAME")) == [None, None]
    async with front_end(logins="required") as at:
        login = ("AUTH", "local-admin", "of this start")
        assert (await at.talk.pipeline(login, ("RESET",), ("PING",)))[-1].code == "NOAUTH"


async def test_memory_usage_grows_with_the_value():
    async with front_end() as at:
        await at.talk.ask("MSET", "a", "v", "b", "v" * 1001)
        small = await at.talk.ask("MEMORY", "USAGE", "a")
        assert 1000 <= await at.talk.ask("MEMORY", "USAGE", "b", "SAMPLES", 0) - small < 1010
        assert await at.talk.ask("MEMORY", "USAGE", "missing") is None


async def test_info_counts_connections_and_commands():
    async with front_end() as at, at.another() as other:
        await other.pipeline(("PING",), ("GET", "a"), ("PING",))
        lines = (await at.talk.ask("INFO", "clients", "STATS")).split()
        assert {b"connected_clients:2", b"total_commands_processed:3"} <= {*lines}
        assert b"Memory" not in lines


@pytest.mark.parametrize(
    ("assign", "add"),
    [(("SET", "a"), ("INCRBY", "a")), (("HSET", "a", "f"), ("HINCRBY", "a", "f"))],
)
async def test_the_increments_of_a_multi_may_exceed_64_bits_while_the_counter_does_not(assign, add):
    most = 2**63 - 1
    async with front_end() as at:
        await at.talk.ask(*assign, -most)
        *_, replies = await at.talk.pipeline(("MULTI",), (*add, 1), (*add, most), ("EXEC",))
        assert replies == [1 - most, 1]
        assert await at.talk.ask(*add, 1) == 2


async def test_an_exec_with_an_argument_ends_its_multi():
    async with front_end() as at:
        *_, refused = await at.talk.pipeline(("MULTI",), ("SET", "a", 1), ("EXEC", "now"))
        assert refused.code == "EXECABORT"
        assert await at.talk.ask("GET", "a") is None


@pytest.mark.parametrize(
    ("errors", "commands", "begins"),
    [
        ({b"a": DEFINITE}, [("INCR", "a")], "TRYAGAIN"),
        ({b"a": OutcomeUnknown("lost")}, [("INCR", "a")], "ERR outcome unknown"),
        ({b"a": DEFINITE, b"b": DEFINITE}, [("MSET", "a", 1, "b", 2)], "TRYAGAIN"),
        ({b"a": DEFINITE}, [("MSET", "a", 1, "b", 2)], "ERR outcome unknown"),
        ({b"a": DEFINITE}, [("MULTI",), ("GET", "b"), ("INCR", "a"), ("EXEC",)], "TRYAGAIN"),
        ({b"a": DEFINITE}, [("MULTI",), ("INCR", "b"), ("INCR", "a"), ("EXEC",)], "ERR outcome"),
        ({b"a": DEFINITE}, [("RENAME", "old", "a")], "TRYAGAIN"),
        ({b"old": DEFINITE}, [("RENAME", "old", "a")], "TRYAGAIN"),
    ],
)
async def test_tryagain_is_said_only_if_nothing_can_have_changed(errors, commands, begins):
    async with front_end() as at:
        await at.talk.ask("SET", "old", 1)
        fail_updates(at, errors)
        *_, last = await at.talk.pipeline(*commands)
        assert last.startswith(begins)
        if begins == "TRYAGAIN":
            assert await at.talk.ask("KEYS", "*") == [b"old"]


async def test_below_level_4_a_flush_goes_key_by_key_and_says_if_some_remain():
    async with front_end() as at:
        at.node.view.level = 3
        assert await at.talk.pipeline(("SET", "a", 1), ("FLUSHDB",), ("DBSIZE",)) == ["OK", "OK", 0]
        await at.talk.ask("MSET", "old", 1, "a", 1)
        fail_updates(at, {b"old": DEFINITE})
        assert (await at.talk.ask("FLUSHDB")).startswith("ERR outcome unknown")
        assert not at.node.view.generations.known


async def test_no_client_can_name_a_key_of_another_generation():
    async with front_end() as at:
        assert "reserved" in await at.talk.ask("MSET", "a", 1, generation_tag(1) + b"b", 2)
        assert await at.talk.ask("SET", b"b" + generation_tag(1), 2) == "OK"
        assert await at.talk.ask("KEYS", "*") == [b"b" + generation_tag(1)]


async def test_a_bad_key_refuses_a_whole_command():
    async with front_end() as at:
        assert "8192 bytes" in await at.talk.ask("MSET", "a", 1, "k" * 8193, 2)
        assert await at.talk.ask("DBSIZE") == 0


async def test_a_pipeline_runs_keys_side_by_side_and_each_key_in_order():
    async with front_end() as at:
        held = HeldUpdates(at)
        at.talk.send(*[("INCR", f"k{number % 10}") for number in range(30)])
        await until(lambda: len(set(held.keys)) == 10)
        assert len(held.keys) == 10
        held.let_go.set()
        assert [await at.talk.read() for _ in range(30)] == [1] * 10 + [2] * 10 + [3] * 10


async def test_a_large_command_works_on_a_bounded_number_of_keys_and_counts_them():
    async with front_end() as at:
        held = HeldReads(at.node)
        at.talk.send(("EXISTS", *range(200)))
        await until(lambda: held.waiting == keys.AT_ONCE_MAX)
        assert at.api.admission.in_flight == keys.AT_ONCE_MAX
        held.let_go.set()
        assert await at.talk.read() == 0
        assert held.waiting_max == keys.AT_ONCE_MAX


async def test_reads_of_a_pipeline_share_batches_and_still_follow_the_writes_of_their_keys():
    async with front_end() as at:
        await at.talk.ask("MSET", "a", 1, "b", 2, "c", 3)
        replies = await at.talk.pipeline(
            ("MGET", "a", "b", "c", "d"), ("SET", "c", 4), ("GET", "c")
        )
        assert replies[::2] == [[b"1", b"2", b"3", None], b"4"]
        assert values_by_name(at.node.metrics)["keys_paged_total"] == 3 + 4 + 2


async def test_an_overloaded_node_refuses_commands_with_keys():
    async with front_end(requests_in_flight_max=1) as at:
        at.api.admission.count_started()
        refused, pong = await at.talk.pipeline(("SET", "a", 1), ("PING",))
        assert (refused.code, pong) == ("TRYAGAIN", "PONG")
        at.api.admission.count_ended()
        assert await at.talk.ask("MGET", "a", "b") == [None, None]


async def test_commands_that_have_not_begun_in_time_are_refused(monkeypatch):
    monkeypatch.setattr(plans, "TIMEOUT_S", 0.05)
    async with front_end() as at:

        async def hang(request):
            await asyncio.sleep(0.06)
            request.error = OutcomeUnknown("no answer")

        held = HeldUpdates(at)
        held._slow_path = hang
        held.let_go.set()
        replies = await at.talk.pipeline(*[("SET", "a", 1)] * 3)  # these share no write
        assert [reply.code for reply in replies] == ["ERR", "TRYAGAIN", "TRYAGAIN"]


async def test_a_scan_can_go_on_from_any_connection_and_finds_each_key_once():
    async with front_end() as at:
        await at.talk.ask("MSET", *(word for number in range(60) for word in (number, "v")))
        cursor, pages = None, []
        while cursor != b"0":
            async with at.another() as talk:
                cursor, page = await talk.ask("SCAN", cursor or 0, "COUNT", 1)
            pages.append(page)
        assert len(pages) > 4
        assert sorted(int(name) for page in pages for name in page) == list(range(60))


async def test_flushall_empties_the_databases_and_no_other_bucket():
    async with front_end() as at:
        others = [Key(b"redis", b"16", b"k"), Key(b"default", b"0", b"k")]
        for key in [*others, Key(b"redis", b"0", b"plain")]:
            await at.api.objects.put(key, Value(body=b"v", content_type="a/b"), None, NO_OPTIONS, 5)
        assert (await at.talk.ask("GET", "plain")).code == "WRONGTYPE"
        replies = await at.talk.pipeline(
            ("SELECT", 15), ("SET", "k", 1), ("FLUSHALL",), ("DBSIZE",), ("SELECT", 0), ("DBSIZE",)
        )
        assert replies == ["OK", "OK", "OK", 0, "OK", 0]
        for key in others:
            assert (await at.api.objects.get(key, NO_OPTIONS, 5)).exists


async def test_at_level_1_commands_with_keys_are_refused():
    async with front_end() as at:
        at.node.view.level = 1
        assert "dynamo cluster upgrade" in await at.talk.ask("SET", "a", 1)
        assert await at.talk.ask("PING") == "PONG"


async def test_at_level_2_sorted_sets_and_pops_are_refused():
    async with front_end() as at:
        at.node.view.level = 2
        writes = ("ZADD", "a", 1, "m"), ("ZREM", "a", "m"), ("ZPOPMIN", "a"), ("SPOP", "a")
        assert all("needs level 3" in reply for reply in await at.talk.pipeline(*writes))
        assert await at.talk.ask("EXISTS", "a") == 0


async def test_a_node_that_has_not_joined_says_so():
    async with front_end(joins=False) as at:
        assert (await at.talk.ask("GET", "a")).code == "TRYAGAIN"
        assert b"loading:1" in await at.talk.ask("INFO")


async def test_a_type_redis_of_the_cluster_is_used_only_once_it_is_strict(monkeypatch):
    monkeypatch.setitem(BUCKET_TYPES, "redis", {})
    async with front_end() as at:
        assert "of its own" in await at.talk.ask("FLUSHALL")
        assert not await at.api.buckets.change_properties(
            Bucket(b"redis", b""), {"sloppy_quorum": False}
        )
        assert await at.talk.ask("SET", "a", 1) == "OK"
