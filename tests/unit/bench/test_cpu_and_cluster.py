"""CPU time and memory of processes, and the members of a cluster."""

import os

import pytest

from dynamo.bench.cluster import parse_members
from dynamo.bench.cpu import cpu_s, rss_bytes
from dynamo.bench.plan import NodeAddress
from dynamo.system.processes import parse_proc_stat_cpu_s

STAT = "4242 (a (b) c) S 1 4242 4242 0 -1 4194304 9 8 7 6 150 50 1000 2000 20 0 3 0 12345 1 2 3"


def test_cpu_time_sums_user_and_system_excluding_children() -> None:
    assert parse_proc_stat_cpu_s(STAT, 100) == 2.0


def test_malformed_stat_line_is_rejected() -> None:
    with pytest.raises(ValueError):
        parse_proc_stat_cpu_s("cpu 1 2 3", 100)


def test_cpu_time_sums_processes_and_is_none_if_one_is_missing() -> None:
    one = cpu_s([os.getpid()])
    two = cpu_s([os.getpid(), os.getpid()])
    assert one is not None
    assert two is not None
    assert two >= 2 * one > 0
    assert cpu_s([os.getpid(), 2**31 - 1]) is None
    assert cpu_s([]) == 0


def test_rss_is_reported_and_is_none_for_missing_process() -> None:
    held = rss_bytes(os.getpid())
    assert held is not None
    assert held > 2**20
    assert rss_bytes(2**31 - 1) is None


def test_parse_members_skips_removed_nodes() -> None:
    members = [
        {"node": "n1", "state": "member", "http": "127.0.0.1:8098"},
        {"node": "n2", "state": "removed", "http": "127.0.0.1:8099"},
        {"node": "n3", "state": "joining", "http": "[::1]:8100"},
    ]
    assert parse_members({"members": members}) == [
        NodeAddress(host="127.0.0.1", port=8098),
        NodeAddress(host="::1", port=8100),
    ]


@pytest.mark.parametrize(
    "document", [None, [], {}, {"members": {}}, {"members": [1]}, {"members": [{"node": "n1"}]}]
)
def test_malformed_members_document_is_rejected(document: object) -> None:
    with pytest.raises(ValueError):
        parse_members(document)
