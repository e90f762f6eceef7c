"""Blocking code against simulated nodes behind real ports."""

import os
import signal
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import redis
from redis.sentinel import Sentinel

from chaos.clusters.local.ports import free_base_port
from chaos.errors import ClusterError, SettingError
from chaos.testing.runs.failures import Crash, Hang
from chaos.testing.runs.relay import RealConnectionBridge
from dynamo import DynamoError, QuorumError
from tests.applications import running


def passes(test, faults="", **options):
    return running.passes(test, faults, real_ports=True, **options)


def port_of(url):
    return int(url.rpartition(":")[2])


def test_with_block_starts_and_ends_fault():
    def test(cluster):
        with cluster.sync_client("n1") as client:
            with cluster.split("n1"), pytest.raises(QuorumError):
                client.bucket("b").put("k", b"v")
            client.bucket("b").put("k", b"v", pw=3)
        with pytest.raises(SettingError, match="real nodes"):
            cluster.tear("n1")

    passes(test)


def test_killed_node_refuses_connections_until_restarted():
    def test(cluster):
        address = ("127.0.0.1", port_of(cluster.url("n2")))
        with cluster.kill("n2"), pytest.raises(ConnectionRefusedError):
            socket.create_connection(address)
        socket.create_connection(address).close()

    passes(test)


def test_client_beside_isolated_node_cannot_reach_other_nodes():
    def test(cluster):
        cluster.split("n1")
        with cluster.sync_client() as anywhere:
            anywhere.bucket("b").get("k")
        with cluster.beside("n1"), socket.socket() as near:
            near.settimeout(0.5)
            near.connect(("127.0.0.1", port_of(cluster.redis_url("n2"))))
            near.sendall(b"PING\r\n")
            with pytest.raises(TimeoutError):
                near.recv(9)

    passes(test)


def test_sentinel_advertises_real_ports():
    def test(cluster):
        sentinel = Sentinel([("127.0.0.1", port_of(cluster.redis_url("n1")))])
        assert sentinel.master_for("dynamo").incr("n") == 1

    passes(test)


def test_gateway_relays_large_values_and_pipelines():
    def test(cluster):
        store, value = redis.from_url(cluster.redis_url("n1")), os.urandom(900_000)

        def work():
            pipeline = store.pipeline(transaction=False).set("large", value)
            for _ in range(12):
                pipeline.get("large")
            return pipeline.execute()

        assert cluster.under_faults(work) == [True, *[value] * 12]

    assert len(passes(test).work) == 13


def test_node_clocks_use_real_date_and_advance_during_sleep():
    def test(cluster):
        store = redis.from_url(cluster.redis_url("n1"))
        store.set("at", 1, exat=int(time.time()) + 3600)
        assert 3000 < store.ttl("at") < 4000
        store.set("brief", 1, px=300)
        time.sleep(0.4)
        assert store.get("brief") is None

    passes(test)


def test_application_wall_clock_follows_node_clocks():
    def test(cluster):
        store, began_s = redis.from_url(cluster.redis_url("n1"), socket_timeout=None), time.time()
        cluster.under_faults(lambda: store.get("k"))
        assert time.time() - began_s > 59
        store.set("k", 1, exat=int(time.time()) + 50)
        assert store.get("k")

    passes(test, "pause-caller at 1 for 60s")


def test_unhandled_thread_exception_fails_run():
    def test(cluster):
        (thread := threading.Thread(target=lambda: 1 / 0)).start()
        thread.join()

    assert isinstance(running.run(test, real_ports=True).error, ZeroDivisionError)


def test_thread_pool_started_before_fault_search_works_in_forked_process():
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        passes(lambda _: pool.submit(int).result())


def test_blpop_does_not_fast_forward_past_sleeping_caller():
    def test(cluster):
        store = redis.from_url(cluster.redis_url("n1"), socket_timeout=None)

        def push():
            time.sleep(1)
            store.rpush("jobs", "one")

        popped, _ = cluster.under_faults(lambda: store.blpop("jobs", 40), push)
        assert popped == (b"jobs", b"one")

    passes(test)


def test_client_timeout_fires_while_node_is_paused():
    def test(cluster):
        address = ("127.0.0.1", port_of(cluster.redis_url("n1")))
        with socket.create_connection(address, 0.3) as raw, pytest.raises(TimeoutError):
            cluster.under_faults(lambda: (raw.sendall(b"INCR n\r\n"), raw.recv(9)))

    passes(test, "pause n1 at 1 for 100s")


def test_request_order_is_independent_of_cpu_time():
    def make_test(rounds):
        def test(cluster):
            def count(name):
                store = redis.from_url(cluster.redis_url("n1"))
                for _ in range(3):
                    sum(range(rounds[name]))
                    with suppress(redis.RedisError):
                        store.rpush("order", name)

            cluster.under_faults(lambda: count("a"), lambda: count("b"))

        return test

    runs = [
        passes(make_test(rounds), "lose-replies n1 at 3")
        for rounds in ({"a": 10**6, "b": 0}, {"a": 0, "b": 10**6})
    ]
    first, second = ([(one.text, one.answer) for one in run.work] for run in runs)
    assert first == second


def test_fault_records_source_line_of_sync_client_request():
    def put(client):
        with suppress(DynamoError):
            client.bucket("b").put("k", b"v")

    def test(cluster):
        with cluster.sync_client("n1") as client:
            cluster.under_faults(lambda: put(client))

    line = passes(test, "lose-request at 1").spans[0].line
    assert line == f"test_real_ports.py:{put.__code__.co_firstlineno + 2}"


def test_hang_reports_blocked_line():
    def test(cluster):
        while True:
            with suppress(Exception):
                threading.Event().wait()

    done = running.run(test, timeout_s=3, real_ports=True)
    assert isinstance(done.error, Hang)
    assert done.outcome.signature[-1] == f"test_real_ports.py:{test.__code__.co_firstlineno + 3}"


def test_crash_fails_run_and_keeps_request_log():
    def test(cluster):
        redis.from_url(cluster.redis_url("n1")).set("k", 1)
        os.kill(os.getpid(), signal.SIGKILL)

    done = running.run(test, real_ports=True)
    assert isinstance(done.error, Crash)
    assert [one.text for one in done.requests] == ["SET k 1"]


def test_gateway_failure_raises_cluster_error(monkeypatch):
    monkeypatch.setattr(RealConnectionBridge, "send_to_node", lambda *_: 1 / 0)
    with pytest.raises(ClusterError, match="ZeroDivisionError"):
        passes(lambda cluster: redis.from_url(cluster.redis_url("n1"), socket_timeout=None).ping())


def test_base_port_is_rejected_only_while_in_use():
    def test(cluster):
        assert redis.Redis(port=base_port + 2001).ping()

    base_port = free_base_port(5)
    is_refused = pytest.raises(SettingError, match=f"cannot listen on port {base_port + 3}")
    with socket.create_server(("127.0.0.1", base_port + 3)), is_refused:
        passes(test, base_port=base_port)
    passes(test, base_port=base_port)
