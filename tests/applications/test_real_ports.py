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


def test_faults_begin_and_end_with_a_block():
    def test(cluster):
        with cluster.sync_client("n1") as client:
            with cluster.split("n1"), pytest.raises(QuorumError):
                client.bucket("b").put("k", b"v")
            client.bucket("b").put("k", b"v", pw=3)
        with pytest.raises(SettingError, match="real nodes"):
            cluster.tear("n1")

    passes(test)


def test_a_dead_node_refuses_connections_until_it_starts():
    def test(cluster):
        address = ("127.0.0.1", port_of(cluster.url("n2")))
        with cluster.kill("n2"), pytest.raises(ConnectionRefusedError):
            socket.create_connection(address)
        socket.create_connection(address).close()

    passes(test)


def test_a_client_beside_a_node_cannot_fail_over_to_the_other_side():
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


def test_sentinel_names_real_ports():
    def test(cluster):
        sentinel = Sentinel([("127.0.0.1", port_of(cluster.redis_url("n1")))])
        assert sentinel.master_for("dynamo").incr("n") == 1

    passes(test)


def test_large_values_and_pipelines_pass_whole():
    def test(cluster):
        store, value = redis.from_url(cluster.redis_url("n1")), os.urandom(900_000)

        def work():
            pipeline = store.pipeline(transaction=False).set("large", value)
            for _ in range(12):
                pipeline.get("large")
            return pipeline.execute()

        assert cluster.under_faults(work) == [True, *[value] * 12]

    assert len(passes(test).work) == 13


def test_the_nodes_have_the_date_and_their_time_follows_a_sleep():
    def test(cluster):
        store = redis.from_url(cluster.redis_url("n1"))
        store.set("at", 1, exat=int(time.time()) + 3600)
        assert 3000 < store.ttl("at") < 4000
        store.set("brief", 1, px=300)
        time.sleep(0.4)
        assert store.get("brief") is None

    passes(test)


def test_the_date_of_the_application_keeps_up_with_the_nodes():
    def test(cluster):
        store, began_s = redis.from_url(cluster.redis_url("n1"), socket_timeout=None), time.time()
        cluster.under_faults(lambda: store.get("k"))
        assert time.time() - began_s > 59
        store.set("k", 1, exat=int(time.time()) + 50)
        assert store.get("k")

    passes(test, "pause-caller at 1 for 60s")


def test_an_error_that_ends_a_thread_fails_the_run():
    def test(cluster):
        (thread := threading.Thread(target=lambda: 1 / 0)).start()
        thread.join()

    assert isinstance(running.run(test, real_ports=True).error, ZeroDivisionError)


def test_a_thread_pool_that_was_used_before_the_search_works_in_it():
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        passes(lambda _: pool.submit(int).result())


def test_time_does_not_race_past_a_pop_that_waits_for_a_sleeping_caller():
    def test(cluster):
        store = redis.from_url(cluster.redis_url("n1"), socket_timeout=None)

        def push():
            time.sleep(1)
            store.rpush("jobs", "one")

        popped, _ = cluster.under_faults(lambda: store.blpop("jobs", 40), push)
        assert popped == (b"jobs", b"one")

    passes(test)


def test_a_timeout_of_the_application_fires_while_a_node_is_paused():
    def test(cluster):
        address = ("127.0.0.1", port_of(cluster.redis_url("n1")))
        with socket.create_connection(address, 0.3) as raw, pytest.raises(TimeoutError):
            cluster.under_faults(lambda: (raw.sendall(b"INCR n\r\n"), raw.recv(9)))

    passes(test, "pause n1 at 1 for 100s")


def test_concurrent_callers_arrive_in_one_order_however_long_they_compute():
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


def test_a_fault_names_the_line_of_a_blocking_client():
    def put(client):
        with suppress(DynamoError):
            client.bucket("b").put("k", b"v")

    def test(cluster):
        with cluster.sync_client("n1") as client:
            cluster.under_faults(lambda: put(client))

    line = passes(test, "lose-request at 1").spans[0].line
    assert line == f"test_real_ports.py:{put.__code__.co_firstlineno + 2}"


def test_a_test_that_hangs_fails_where_it_waits():
    def test(cluster):
        while True:
            with suppress(Exception):
                threading.Event().wait()

    done = running.run(test, timeout_s=3, real_ports=True)
    assert isinstance(done.error, Hang)
    assert done.outcome.signature[-1] == f"test_real_ports.py:{test.__code__.co_firstlineno + 3}"


def test_a_crash_is_a_failure_with_the_requests_before_it():
    def test(cluster):
        redis.from_url(cluster.redis_url("n1")).set("k", 1)
        os.kill(os.getpid(), signal.SIGKILL)

    done = running.run(test, real_ports=True)
    assert isinstance(done.error, Crash)
    assert [one.text for one in done.requests] == ["SET k 1"]


def test_nodes_that_fail_are_not_blamed_on_the_application_which_waits_for_them(monkeypatch):
    monkeypatch.setattr(RealConnectionBridge, "send_to_node", lambda *_: 1 / 0)
    with pytest.raises(ClusterError, match="ZeroDivisionError"):
        passes(lambda cluster: redis.from_url(cluster.redis_url("n1"), socket_timeout=None).ping())


def test_fixed_ports_that_are_in_use_are_refused_and_else_served():
    def test(cluster):
        assert redis.Redis(port=base_port + 2001).ping()

    base_port = free_base_port(5)
    is_refused = pytest.raises(SettingError, match=f"cannot listen on port {base_port + 3}")
    with socket.create_server(("127.0.0.1", base_port + 3)), is_refused:
        passes(test, base_port=base_port)
    passes(test, base_port=base_port)
