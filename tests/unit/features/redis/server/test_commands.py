"""Command replies, and whether errors report a possible effect."""

import asyncio
import logging
from random import Random
from unittest.mock import AsyncMock

import pytest

from dynamo.api import keys
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.ids import Bucket, Key, key_tag
from dynamo.core.values import Value
from dynamo.errors import NotReady, OutcomeUnknown, QuorumError
from dynamo.features.redis.api.databases import DATABASES
from dynamo.features.redis.server import plans
from dynamo.features.redis.server.commands.table import COMMANDS
from dynamo.node.requests.scope import RequestScope
from dynamo.node.transactions import requests
from tests.conformance.redis.replay import EDGES, differences
from tests.search import SEARCH, sized
from tests.support.batches import count_requests_without_tasks
from tests.support.redis_client import HeldUpdates, encode_command, fail_updates, front_end
from tests.unit.http.nodes import BUCKET_TYPES, HeldReads, until

DEFINITE = QuorumError("W", needed=2, got=1, definite=True)


async def test_edge_case_replies_match_redis():
    async with front_end() as at:
        address = ("127.0.0.1", at.server.port)
        assert await asyncio.to_thread(list, differences(address, EDGES)) == []


async def test_fuzzed_input_causes_no_internal_errors(caplog):
    rng = Random(SEARCH.seed)
    words = ["k", "", "0", "-1", 2**63, "EX", "GET", "MATCH", "[", "TYPE", "AUTH", b"\xff\r\n"]
    async with front_end() as at:
        for _ in range(sized(40, thorough=2000)):
            names = [one.name.split("|") for one in rng.choices(COMMANDS, k=12)]
            commands = [
                encode_command(*name, *rng.choices(words, k=rng.randrange(4))) for name in names
            ]
            data = bytearray(b"".join(commands))
            data[rng.randrange(len(data))] = rng.choice(b"*$\r\n-9\xff")
            async with at.another() as client:
                client.writer.write(data)
                client.writer.write_eof()
                assert b"internal error" not in await client.reader.read()
        await until(lambda: at.server.totals.open_count == 1)
        assert at.api.admission.in_flight == at.server.totals.input_bytes == 0
    assert [record for record in caplog.records if record.levelno >= logging.ERROR] == []


@pytest.mark.parametrize("name", ["FCALL", "XADD", "SWAPDB", "SPUBLISH", "WAIT"])
async def test_unsupported_commands_are_rejected_with_reason(name):
    async with front_end() as at:
        assert (await at.client.ask(name, "k", 1)).startswith(f"UNSUPPORTED {name} is not ")


async def test_err_code_is_used_only_where_redis_also_fails():
    only_here = [("SETBIT", "k", 1, 1), ("CONFIG", "SET", "save", ""), ("SET", "", 1)]
    in_redis_too = [("CLUSTER", "INFO"), ("CLIENT", "MAINT_NOTIFICATIONS"), ("RENAME", "a", "b")]
    async with front_end() as at:
        assert {reply.code for reply in await at.client.pipeline(*only_here)} == {"UNSUPPORTED"}
        assert {reply.code for reply in await at.client.pipeline(*in_redis_too)} == {"ERR"}


async def test_reset_clears_connection_state():
    async with front_end() as at:
        await at.client.pipeline(("SELECT", 1), ("SET", "a", 1), ("CLIENT", "SETNAME", "x"))
        *_, reset = await at.client.pipeline(("MULTI",), ("SET", "a", 2), ("RESET",))
        assert reset == "RESET"
        await at.client.pipeline(("SUBSCRIBE", "+sdown"), ("RESET",))
        assert await at.client.pipeline(("GET", "a"), ("CLIENT", "GETNAME")) == [None, None]
    async with front_end(logins="required") as at:
        login = ("AUTH", "local-admin", "of this start")
        assert (await at.client.pipeline(login, ("RESET",), ("PING",)))[-1].code == "NOAUTH"


async def test_memory_usage_grows_with_the_value():
    async with front_end() as at:
        await at.client.ask("MSET", "a", "v", "b", "v" * 1001)
        small = await at.client.ask("MEMORY", "USAGE", "a")
        assert 1000 <= await at.client.ask("MEMORY", "USAGE", "b", "SAMPLES", 0) - small < 1010
        assert await at.client.ask("MEMORY", "USAGE", "missing") is None


async def test_info_counts_connections_and_commands():
    async with front_end() as at, at.another() as other:
        await other.pipeline(("PING",), ("GET", "a"), ("PING",))
        lines = (await at.client.ask("INFO", "clients", "STATS")).split()
        assert {b"connected_clients:2", b"total_commands_processed:3"} <= {*lines}
        assert b"Memory" not in lines


@pytest.mark.parametrize(
    ("assign", "add"),
    [(("SET", "a"), ("INCRBY", "a")), (("HSET", "a", "f"), ("HINCRBY", "a", "f"))],
)
async def test_increments_in_transaction_may_sum_beyond_64_bits(assign, add):
    most = 2**63 - 1
    async with front_end() as at:
        await at.client.ask(*assign, -most)
        *_, replies = await at.client.pipeline(("MULTI",), (*add, 1), (*add, most), ("EXEC",))
        assert replies == [1 - most, 1]
        assert await at.client.ask(*add, 1) == 2


async def test_exec_with_argument_aborts_multi():
    async with front_end() as at:
        *_, refused = await at.client.pipeline(("MULTI",), ("SET", "a", 1), ("EXEC", "now"))
        assert refused.code == "EXECABORT"
        assert await at.client.ask("GET", "a") is None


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
async def test_tryagain_is_returned_only_without_side_effects(errors, commands, begins):
    async with front_end(independent_keys=True) as at:
        await at.client.ask("SET", "old", 1)
        fail_updates(at, errors)
        *_, last = await at.client.pipeline(*commands)
        assert last.startswith(begins)
        if begins == "TRYAGAIN":
            assert await at.client.ask("KEYS", "*") == [b"old"]


async def test_sloppy_database_keeps_its_keys_if_the_flush_is_unavailable(monkeypatch):
    async with front_end() as at:
        await at.node.bucket_properties.change(DATABASES[0], {"sloppy_quorum": True})
        monkeypatch.setattr(at.node.flusher, "flush", AsyncMock(side_effect=NotReady("too few")))
        _, flushed, count = await at.client.pipeline(("SET", "a", 1), ("FLUSHDB",), ("DBSIZE",))
        assert (flushed.split()[0], count) == ("TRYAGAIN", 1)


async def test_generation_prefix_is_reserved():
    async with front_end() as at:
        assert "reserved" in await at.client.ask("MSET", "a", 1, key_tag(1) + b"b", 2)
        assert await at.client.ask("SET", b"b" + key_tag(1), 2) == "OK"
        assert await at.client.ask("KEYS", "*") == [b"b" + key_tag(1)]


async def test_invalid_key_rejects_whole_command():
    async with front_end() as at:
        assert "8192 bytes" in await at.client.ask("MSET", "a", 1, "k" * 8193, 2)
        assert await at.client.ask("DBSIZE") == 0


async def test_pipeline_is_concurrent_across_keys_and_ordered_within_a_key():
    async with front_end(independent_keys=True) as at:
        held = HeldUpdates(at)
        at.client.send(*[("INCR", f"k{number % 10}") for number in range(30)])
        await until(lambda: len(set(held.keys)) == 10)
        assert len(held.keys) == 10
        held.let_go.set()
        assert [await at.client.read() for _ in range(30)] == [1] * 10 + [2] * 10 + [3] * 10


async def test_transaction_has_few_requests_in_flight_until_it_knows_their_sizes():
    first_count = requests.IN_FLIGHT_BYTES_MAX // requests.LARGE_BYTES
    async with front_end() as at:
        held = HeldReads(at.node)
        at.client.send(("EXISTS", *range(300)))
        await until(lambda: held.waiting == first_count)
        await asyncio.sleep(0.1)
        assert held.waiting == first_count
        held.let_go.set()
        assert await at.client.read() == 0


async def test_command_on_independent_keys_has_bounded_concurrency():
    async with front_end(independent_keys=True) as at:
        held = HeldReads(at.node)
        at.client.send(("EXISTS", *range(200)))
        await until(lambda: held.waiting == keys.AT_ONCE_MAX)
        assert at.api.admission.in_flight == keys.AT_ONCE_MAX
        held.let_go.set()
        assert await at.client.read() == 0
        assert held.waiting_max == keys.AT_ONCE_MAX


async def test_pipelined_reads_are_batched_and_see_earlier_writes():
    async with front_end() as at:
        batcher = at.node.coordinator.batcher
        count_requests_without_tasks(batcher)
        for name, value in zip("abc", "123", strict=True):
            await at.client.ask("SET", name, value)
        replies = await at.client.pipeline(
            *[("GET", name) for name in "abcd"], ("SET", "c", 4), ("GET", "c")
        )
        assert replies == [b"1", b"2", b"3", None, "OK", b"4"]
        # `a` has just been written, so the three keys after it are read again.
        assert batcher.without_task_count == 3 + 4 + 3 + 2


async def test_overloaded_node_rejects_key_commands():
    async with front_end(requests_in_flight_max=1) as at:
        at.api.admission.count_started()
        refused, pong = await at.client.pipeline(("SET", "a", 1), ("PING",))
        assert (refused.code, pong) == ("TRYAGAIN", "PONG")
        at.api.admission.count_ended()
        assert await at.client.ask("MGET", "a", "b") == [None, None]


async def test_commands_not_started_before_timeout_are_rejected(monkeypatch):
    monkeypatch.setattr(plans, "TIMEOUT_S", 0.05)
    async with front_end() as at:

        async def hang(request):
            await asyncio.sleep(0.06)
            request.error = OutcomeUnknown("no answer")

        held = HeldUpdates(at)
        held._run = hang
        held.let_go.set()
        replies = await at.client.pipeline(*[("SET", "a", 1)] * 3)  # these share no write
        assert [reply.code for reply in replies] == ["ERR", "TRYAGAIN", "TRYAGAIN"]


async def test_scan_resumes_on_any_connection_without_duplicates():
    async with front_end() as at:
        await at.client.ask("MSET", *(word for number in range(60) for word in (number, "v")))
        cursor, pages = None, []
        while cursor != b"0":
            async with at.another() as client:
                cursor, page = await client.ask("SCAN", cursor or 0, "COUNT", 1)
            pages.append(page)
        assert len(pages) > 4
        assert sorted(int(name) for page in pages for name in page) == list(range(60))


async def test_flushall_empties_only_redis_databases():
    async with front_end() as at:
        others = [Key(b"redis", b"16", b"k"), Key(b"default", b"0", b"k")]
        for key in [*others, Key(b"redis", b"0", b"plain")]:
            await at.api.objects.put(
                key,
                Value(body=b"v", content_type="a/b"),
                None,
                RequestOptions(as_object=True),
                RequestScope(5),
            )
        assert (await at.client.ask("GET", "plain")).code == "WRONGTYPE"
        replies = await at.client.pipeline(
            ("SELECT", 15), ("SET", "k", 1), ("FLUSHALL",), ("DBSIZE",), ("SELECT", 0), ("DBSIZE",)
        )
        assert replies == ["OK", "OK", "OK", 0, "OK", 0]
        for key in others:
            assert (await at.api.objects.get(key, NO_OPTIONS, RequestScope(5))).exists


async def test_node_reports_loading_before_join():
    async with front_end(joins=False) as at:
        assert (await at.client.ask("GET", "a")).code == "TRYAGAIN"
        assert b"loading:1" in await at.client.ask("INFO")


async def test_existing_redis_bucket_type_is_used_only_with_strict_quorums(monkeypatch):
    monkeypatch.setitem(BUCKET_TYPES, "redis", {})
    async with front_end() as at:
        assert "user-defined" in await at.client.ask("FLUSHALL")
        assert not await at.api.buckets.change_properties(
            Bucket(b"redis", b""), {"sloppy_quorum": False}
        )
        assert await at.client.ask("SET", "a", 1) == "OK"
