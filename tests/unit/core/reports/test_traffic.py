from dynamo.core.reports.sampling import COUNTED_KEYS_MAX, FrequentKeyCounter
from dynamo.core.reports.traffic import (
    REQUESTS_MAX,
    NodeNotableRequest,
    NodeTraffic,
    traffic_of,
)


def test_hot_key_is_detected_with_bounded_memory():
    keys = FrequentKeyCounter()
    for number in range(20_000):
        keys.add("hot" if number % 20 == 0 else number)
        assert len(keys.counts) <= COUNTED_KEYS_MAX
    assert 1000 - 20_000 / COUNTED_KEYS_MAX <= keys.counts["hot"] <= 1000


def test_traffic_report_sums_rates_and_always_includes_failed_request():
    name = ("t", "b", "k")
    slow = [NodeNotableRequest(age, name, "get", 60, None, "{}") for age in range(30)]
    failed = NodeNotableRequest(900, name, "put", 1, "timeout", "no receipt")
    traffic = traffic_of(
        {
            "n1": NodeTraffic(requests_s=9, hot=[(name, 2, 1)], notable=slow, distinct_keys=200),
            "n2": NodeTraffic(
                requests_s=9, hot=[(name, 3, 0)], notable=[failed], distinct_keys=200
            ),
            "n3": None,
        },
        1000,
    )
    assert [(key.gets_s, key.puts_s) for key in traffic.hot] == [(5, 1)]
    assert [one.error for one in traffic.notable] == [None] * REQUESTS_MAX + ["timeout"]
    assert traffic.silent == ["n3"]
