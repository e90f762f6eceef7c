"""`dynamo import --from` detects the source's topology, and reports incomplete imports."""

import itertools
import tempfile
from datetime import UTC, datetime

import pytest
import redis
from redis.crc import key_slot

from chaos.clusters.local.ports import free_ports
from dynamo.tls.authority import CertificateAuthority
from tests.conformance.redis.sources import lab, until
from tests.support.redis_client import Error

KEYS = [b"key:%d" % number for number in range(90)]
READER = ("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read", "+@connection")


@pytest.fixture
async def at(tmp_path):
    async with lab(tmp_path) as made:
        yield made


@pytest.fixture
async def old(at):
    server = await at.redis()
    await server.ask("SET", "k", "old")
    return server


async def is_refused(at, source, cause, **parts):
    done = await at.imports(source, **parts)
    assert cause in done.stderr, done.output
    return (done.exit_code, done.stdout, await at.new.ask("DBSIZE")) == (1, "", 0)


async def test_import_reads_whole_cluster_from_any_node(at):
    nodes = await at.cluster(KEYS)
    await at.new.ask("SET", "further", 1)
    for node in nodes:
        await node.ask(*READER, "+cluster|slots", "+cluster|nodes")
    for node, login in ((nodes[1], ""), (nodes[3], "reader:secret@")):
        done = await at.imports(node, "--merge", login=login)
        assert (done.exit_code, done.stderr) == (0, ""), done.output
        assert "90 keys are equal" in done.stdout
        assert "only in this cluster: 1 key (further)" in done.stdout
    assert await at.new.ask("MGET", *KEYS) == KEYS
    assert await at.new.ask("TTL", KEYS[0]) == pytest.approx(600, abs=60)


async def test_import_rejects_partly_readable_cluster(at):
    first, second, third, _ = await at.cluster(KEYS)
    await first.ask(*READER)
    assert await is_refused(at, first, "+cluster|slots", login="reader:secret@")

    await first.ask("CLUSTER", "SETSLOT", 0, "MIGRATING", await second.ask("CLUSTER", "MYID"))
    assert await is_refused(at, third, "being migrated")
    await first.ask("CLUSTER", "SETSLOT", 0, "STABLE")

    await third.ask("SHUTDOWN", "NOSAVE")
    assert await is_refused(at, first, str(third.port))
    done = await at.imports(first, "--allow-incomplete")
    assert (done.exit_code, "missing" in done.output.splitlines()[-1]) == (0, True)
    assert await at.new.ask("DBSIZE") == sum(key_slot(key) < 2 * 5462 for key in KEYS)


async def test_failed_redis_cluster_can_be_imported_after_suggested_fix(at):
    first, second, third, _ = await at.cluster(KEYS)
    await third.ask("SHUTDOWN", "NOSAVE")
    for node in (first, second):
        await node.ask("CONFIG", "SET", "cluster-node-timeout", 500)
    for node in (first, second):
        await until(node, ["CLUSTER", "INFO"], b"cluster_state:fail")
    done = await at.imports(first, "--allow-incomplete")
    assert (done.exit_code, "cluster-allow-reads-when-down" in done.stderr) == (1, True)
    for node in (first, second):
        await node.ask("CONFIG", "SET", "cluster-allow-reads-when-down", "yes")
    assert (await at.imports(first, "--allow-incomplete")).exit_code == 0


async def test_import_rejects_cluster_node_without_slots(at):
    lone = await at.redis("--cluster-enabled", "yes", "--cluster-port", *free_ports(1))
    assert await is_refused(at, lone, "16,384 hash slots")


async def test_import_finds_master_through_sentinel_with_or_without_auth(at, old):
    await old.ask("CONFIG", "SET", "requirepass", "secret")
    watch = f"sentinel monitor shop 127.0.0.1 {old.port} 1\nsentinel auth-pass shop secret\n"
    one = await at.redis("--sentinel", config=watch)
    assert await is_refused(at, one, f"{old.port} requires authentication")
    two = await at.redis("--sentinel", config=f"{watch}{watch.replace('shop', 'x')}requirepass own")
    own = "?sentinel_password=own"
    assert await is_refused(at, two, "shop, x", login=":secret@", end=own)
    for sentinel, end in ((one, ""), (two, f"{own}&master=shop")):
        done = await at.imports(sentinel, "--merge", login=":secret@", end=end)
        assert (done.exit_code, "1 key is equal" in done.stdout) == (0, True), done.output


async def test_import_accepts_replica_only_while_in_sync(at, old):
    replica = await at.replica_of(old)
    done = await at.imports(replica, "--dry-run")
    assert (done.exit_code, done.stderr) == (0, "")
    await replica.ask(*READER)
    assert "unknown lag" in (await at.imports(replica, "--dry-run", login="reader:secret@")).stderr

    await replica.ask("CLIENT", "PAUSE", 60_000, "WRITE")  # the link stays up
    await old.ask("SET", "k", "new")
    assert await is_refused(at, replica, "behind its master")

    await old.ask("SHUTDOWN", "NOSAVE", "NOW")
    await replica.ask("CLIENT", "UNPAUSE")
    await until(replica, ["INFO"], b"master_link_status:down")
    assert await is_refused(at, replica, "--allow-incomplete")
    done = await at.imports(replica, "--allow-incomplete")
    assert (done.exit_code, "replica" in done.output.splitlines()[-1]) == (0, True)


async def test_import_rejects_replica_that_never_synced(at):
    replica = await at.redis("--replicaof", "127.0.0.1", *free_ports(1))
    assert await is_refused(at, replica, "replica")


async def test_import_detects_source_restart(at, old):
    runs = itertools.count()

    def answer(name, *words):
        return b"role:master\r\nrun_id:%d" % next(runs) if name == b"INFO" else None

    done = await at.imports(await at.unlike(old, answer))
    assert (done.exit_code, "restart" in done.stderr) == (1, True)


async def test_import_detects_database_populated_while_running(at, old):
    with redis.Redis("127.0.0.1", old.port, db=5) as writer:

        def answer(name, *_):
            if name == b"GET":
                writer.set("late", 1)

        done = await at.imports(await at.unlike(old, answer))
    assert (done.exit_code, "database 5" in done.stderr) == (1, True), done.output


@pytest.mark.parametrize("select", ["OK", Error("ERR only one"), Error("unsupported command")])
@pytest.mark.parametrize("end", ["", "/0"])
async def test_server_without_select_is_treated_as_single_database(at, old, select, end):
    answers = {b"SELECT": select, b"DBSIZE": 0}  # like Kvrocks before a key count is requested
    done = await at.imports(await at.unlike(old, lambda name, *_: answers.get(name)), end=end)
    assert (done.exit_code, done.stderr) == (0, "")
    assert await at.new.pipeline(("GET", "k"), ("SELECT", 1), ("DBSIZE",)) == [b"old", "OK", 0]


async def test_high_numbered_database_is_found_or_reported_as_unknown(at):
    old = await at.redis("--databases", 2000)
    await old.pipeline(READER, ("SELECT", 1999), ("SET", "far", 1))
    assert await is_refused(at, old, "/0", login="reader:secret@")
    assert "database 1999" in (await at.imports(old)).stdout


@pytest.mark.parametrize(
    ("name", "replies"),
    [
        (b"SCAN", [[b"1", [b"k"]], [b"2", []], [b"3", []]]),
        (b"SCAN", ["OK"]),
        (b"TYPE", [1]),
        (b"STRLEN", [[]]),
        (b"GET", [[b"a"]]),
        (b"PTTL", [b"soon"]),
        (b"INFO", [[[]]]),
    ],
)
async def test_malformed_replies_fail_with_error(at, old, name, replies):
    turns = itertools.cycle(replies)
    odd = await at.unlike(old, lambda asked, *_: next(turns) if asked == name else None)
    assert await is_refused(at, odd, "cannot read from Redis")


async def test_hash_field_expiries_are_reported_as_unsupported(at, old):
    await old.pipeline(("HSET", "tokens", "a", 1, "b", 2), ("HSET", "plain", "a", 1))
    left_ms = {b"tokens": [-1, 60_000], b"plain": [-1]}
    newer = await at.unlike(old, lambda name, *it: left_ms[it[0]] if name == b"HPTTL" else None)
    done = await at.imports(newer)
    assert (done.exit_code, "(tokens)" in done.stdout, await at.new.ask("DBSIZE")) == (1, True, 0)
    done = await at.imports(newer, "--skip-unsupported")
    assert (done.exit_code, "(tokens)" in done.stdout.partition("compared")[2]) == (0, True)
    assert await at.new.ask("HLEN", "tokens") == 2


async def test_import_accepts_common_url_formats(at, tmp_path):
    CertificateAuthority(tmp_path, "shop", datetime.now(UTC)).issue("old", ["127.0.0.1"])
    (tls_port,) = free_ports(1)
    with tempfile.TemporaryDirectory(dir="/tmp") as short:  # a socket's path has 107 bytes at most
        old = await at.redis(
            *("--unixsocket", f"{short}/s", "--tls-port", tls_port, "--tls-auth-clients", "no"),
            *("--tls-cert-file", tmp_path / "old/node.pem"),
            *("--tls-key-file", tmp_path / "old/node.pem"),
        )
        await old.pipeline(("HSET", "h", "a", 1), ("CONFIG", "SET", "requirepass", "p#a/s@s"))
        login, tls = ":p#a/s@s@", f"127.0.0.1:{tls_port}"
        assert await is_refused(at, f"rediss://{login}{tls}", "ssl_ca_certs")
        assert await is_refused(at, f"redis://{login}{tls}", "rediss://")
        assert await is_refused(at, f"rediss://{login}{tls}?ssl_ca_data=x", "cannot read")
        for url in (
            f"valkey://p#a/s@s@127.0.0.1:{old.port}/0?decode_responses=True&protocol=3",
            f"unix://{login}{short}/s?db=0",
            f"rediss://{login}{tls}?ssl_cert_reqs=CERT_NONE",
            f"valkeys://default{login}{tls}?ssl_ca_certs={tmp_path}/ca.pem",
        ):
            done = await at.imports(url, "--merge")
            assert (done.exit_code, "1 key is equal" in done.stdout) == (0, True), done.output


async def test_errors_do_not_leak_password(at, old):
    password = "secret" * 40  # Redis repeats the first 128 bytes
    without_auth = await at.redis("--rename-command", "AUTH", "")
    answers = {b"AUTH": "OK", b"SCAN": Error(f"ERR not with {password}")}
    for server in (without_auth, await at.unlike(old, lambda name, *_: answers.get(name))):
        done = await at.imports(server, login=f":{password}@")
        assert (done.exit_code, "secret" in done.output) == (1, False)
