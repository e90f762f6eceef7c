"""The rankings of the Traffic report, from the nodes' samples to the cluster's totals."""

import json
import logging
import pickle
import random

import msgspec
import pytest

from dynamo.core.ids import Key
from dynamo.core.reports.fields import encode_report
from dynamo.core.reports.sampling import SAMPLE_EVERY
from dynamo.core.reports.traffic import NodeTraffic, traffic_of
from dynamo.core.reports.traffic_notes import traffic_notes
from dynamo.node.reports.report_requests import REPORT_BYTES_MAX
from dynamo.node.reports.traffic_log import TrafficLog

HAMMER = ("user", "hammer")
HOT = Key(b"default", b"busy", b"hot")


class Nodes:
    def __init__(self, count):
        self.now_s = 0.0
        self.logs = [TrafficLog(self.clock_s) for _ in range(count)]
        self.rng = random.Random(1)

    def clock_s(self):
        return self.now_s

    def run_even_load(self, seconds, samples_s, keys):
        for _ in range(seconds):
            self.now_s += 1
            for number in self.rng.choices(range(keys), k=samples_s):
                key = Key(b"default", b"%d" % (number % 4), b"%d" % number)
                self.rng.choice(self.logs).on_sample(key, "get", ("user", str(number % 5)))

    def run_clients(self, seconds, **samples_s):
        """Each client reads a key and a bucket that are named after it."""
        for _ in range(seconds):
            self.now_s += 1
            for name, count in samples_s.items():
                key = Key(b"default", name.encode(), name.encode())
                for log in self.rng.choices(self.logs, k=count):
                    log.on_sample(key, "get", ("user", name))

    def traffic(self, old=(), without_history=()):
        reports = {}
        for number, log in enumerate(self.logs):
            sent = json.loads(encode_report(log.report()))
            if number in without_history:
                for _, load in (*sent["keys"], *sent["buckets"], *sent["clients"]):
                    del load["history"]
            if number in old:
                sent = {field: sent[field] for field in ("requests_s", "hot", "notable")}
            reports[f"n{number}"] = msgspec.convert(sent, NodeTraffic)
        return traffic_of(reports, round(1000 * self.now_s))


def culprits(traffic):
    rows = [*traffic.keys, *traffic.buckets, *traffic.clients]
    return [row for row in rows if row.estimate.stands_out]


@pytest.mark.parametrize("keys", [20, 300, 10_000])
@pytest.mark.parametrize(("count", "samples_s"), [(1, 1), (1, 40), (3, 10), (30, 20)])
def test_even_load_names_no_culprit(count, samples_s, keys):
    nodes = Nodes(count)
    nodes.run_even_load(620, samples_s, keys)
    assert not culprits(nodes.traffic())
    assert not nodes.traffic().hot
    assert not nodes.traffic(old=range(count)).hot


def test_incident_is_kept_for_ten_minutes():
    nodes = Nodes(3)
    for log in nodes.logs:
        for _ in range(300):
            log.on_sample(HOT, "put", HAMMER)
        log.record_large_value(HOT, 10**6, HAMMER)
        log.record_large_value(HOT, 2 * 10**6, None)
        log.record_siblings(HOT, 70)
        log.record_failure("http", "overloaded", HAMMER)
    nodes.run_even_load(600, 10, 1000)
    traffic = nodes.traffic()
    key, bucket, client = culprits(traffic)
    assert (key.key, bucket.bucket, client.name) == ("hot", "busy", "hammer")
    assert (client.estimate.requests, client.estimate.requests_s) == (900 * SAMPLE_EVERY, 0)
    assert not traffic.hot
    (value,) = traffic.large_values
    assert (value.size_bytes, value.client.name, value.at_ms) == (2 * 10**6, "hammer", 0)
    assert (traffic.siblings[0].siblings, traffic.failures[0].count) == (70, 3)
    nodes.now_s += 30
    traffic = nodes.traffic()
    assert [*culprits(traffic), *traffic.large_values, *traffic.siblings, *traffic.failures] == []
    nodes.now_s += 10**9
    assert not nodes.traffic().clients


@pytest.mark.parametrize("without_history", [(), (0,), (0, 1, 2)])
@pytest.mark.parametrize("bursts", [1, 12, 30])
def test_current_culprit_is_named_first_despite_earlier_bursts(bursts, without_history):
    nodes = Nodes(3)
    for number in range(bursts):
        nodes.run_clients(4, **{f"job{number}": 150})
    nodes.run_clients(70, job0=1, hammer=9)
    traffic = nodes.traffic(without_history=without_history)
    key, bucket, client = [row for row in culprits(traffic) if row.estimate.stands_out_now]
    assert (key.key, bucket.bucket, client.name) == ("hammer",) * 3
    notes = list(traffic_notes(traffic, []))
    for subject in ("User", "Key"):
        assert "hammer" in next(note for note in notes if note.startswith(subject))


def test_past_culprit_stands_out_despite_a_burst_at_another_time():
    nodes = Nodes(3)
    nodes.run_clients(2, app=100)
    nodes.run_clients(120, app=1)
    nodes.run_clients(60, app=1, hammer=9)
    nodes.run_clients(120, app=1)
    (client,) = [client for client in nodes.traffic().clients if client.estimate.stands_out]
    assert (client.name, client.estimate.stands_out_now) == ("hammer", False)


def test_current_culprit_stands_out_while_the_other_client_is_idle():
    nodes = Nodes(3)
    nodes.run_clients(2, app=100)
    nodes.now_s += 60
    nodes.run_clients(70, hammer=9)
    assert "User 'hammer'" in next(traffic_notes(nodes.traffic(), []))


@pytest.mark.parametrize("seed", range(10))
def test_equal_clients_on_different_nodes_do_not_stand_out(seed):
    rng = random.Random(seed)
    nodes = Nodes(1)
    nodes.now_s += rng.randrange(30)
    nodes.logs.append(TrafficLog(nodes.clock_s))
    for step in range(110):
        nodes.now_s += 5
        is_burst = step < 90 and rng.random() < 0.03
        for number in rng.choices(range(2), k=400 if is_burst else 4):
            nodes.logs[number].on_sample(HOT, "get", ("user", str(number)))
    assert not any(client.estimate.stands_out for client in nodes.traffic().clients)


def test_only_address_does_not_stand_out():
    nodes = Nodes(1)
    for _ in range(1000):
        nodes.logs[0].on_sample(HOT, "get", ("address", "192.0.2.1"))
    assert not nodes.traffic().clients[0].estimate.stands_out


def test_each_error_code_is_logged_once_per_window(caplog):
    caplog.set_level(logging.INFO)
    nodes = Nodes(1)
    for second in range(60):
        nodes.now_s = second
        nodes.logs[0].record_failure("http", "overloaded", HAMMER)
        nodes.logs[0].record_failure("redis", "OOM", HAMMER)
    assert [record.code for record in caplog.records] == ["overloaded", "OOM"] * 2


@pytest.mark.parametrize("count", [20_000, pytest.param(10**6, marks=pytest.mark.slow)])
def test_distinct_keys_and_clients_use_bounded_memory(count):
    nodes = Nodes(1)
    (log,) = nodes.logs
    for number in range(count):
        nodes.now_s = 900 * number / count
        key = Key(b"default", b"bucket-%d" % number, b"key-%d" % number)
        client = ("address", str(number))
        log.on_sample(key, "get", client)
        if number % (count // 20_000) == 0:
            log.record_large_value(key, number, client)
            log.record_siblings(key, number)
            log.record_failure("redis", f"CODE_{number}", client)
        if number % (count // 10) == 0:
            assert len(pickle.dumps(log)) < 300_000


def test_longest_keys_fit_in_report_and_stay_distinct():
    nodes = Nodes(1)
    (log,) = nodes.logs
    for number in [*range(30)] * 10:
        key = Key(b"default", b"b", b"\xff" * 8190 + b"%d" % number)
        log.on_sample(key, "get", HAMMER)
        log.record_large_value(key, 10**6, HAMMER)
        log.record_siblings(key, 50)
    assert len(encode_report(log.report())) < REPORT_BYTES_MAX / 3
    assert len(nodes.traffic().keys) == 10


def test_throttled_workload_is_found_among_many_in_bounded_memory_and_expires():
    nodes = Nodes(2)
    for number in range(10_000):
        nodes.now_s = number / 200
        log = nodes.rng.choice(nodes.logs)
        log.record_rejection(("small", b"default", b"%d" % number, ""))
        if number >= 9000 and number % 10 == 0:
            log.record_rejection(("large", b"default", b"\xff" * 5000, "etl"))
            log.record_delay(("large", b"default", b"\xff" * 5000, "etl"), 0.5)
    assert len(pickle.dumps(nodes.logs)) < 100_000
    others, job, *_ = nodes.traffic().workloads
    assert (others.kind, others.bucket) == ("small", "")
    assert 9900 < others.rejected <= 10_000
    assert (job.user, job.rejected, job.delayed, job.waited_s) == ("etl", 100, 100, 50)
    assert len(job.bucket) < 1100
    nodes.now_s += 630
    assert nodes.traffic().workloads == []
