"""Endpoints are used round-robin, and recently failed endpoints are tried last."""

import pytest

from dynamo.client.network.endpoints import SEEN_S, EndpointSelector
from dynamo.errors import ConfigError

A, B, C = "http://a:1", "http://b:2", "http://c:3"


def test_endpoints_rotate_round_robin() -> None:
    endpoints = EndpointSelector([A, B, C], rest_s=2)
    assert [endpoints.ordered_urls() for _ in range(4)] == [
        [A, B, C],
        [B, C, A],
        [C, A, B],
        [A, B, C],
    ]


def test_failed_endpoint_is_tried_last_until_it_recovers() -> None:
    endpoints = EndpointSelector([A, B, C], rest_s=2)
    endpoints.record_outcome(A, 10.0, answered=False)
    assert [endpoints.ordered_urls() for _ in range(3)] == [[B, C, A], [B, C, A], [C, B, A]]
    endpoints.record_outcome(A, 100.0, answered=True)
    assert endpoints.ordered_urls() == [A, B, C]


def test_oldest_failure_is_tried_first_if_all_failed() -> None:
    endpoints = EndpointSelector([A, B, C], rest_s=2)
    for second, url in enumerate((C, A, B)):
        endpoints.record_outcome(url, float(second), answered=False)
    assert endpoints.ordered_urls() == [C, A, B]


def test_failed_endpoint_is_pinged_after_cooldown() -> None:
    endpoints = EndpointSelector([A, B], rest_s=2)
    endpoints.record_outcome(A, 10.0, answered=False)
    endpoints.record_outcome(B, 10.0, answered=True)
    assert endpoints.urls_due_for_ping(11.9) == []
    assert endpoints.urls_due_for_ping(12.0) == [A]


def test_recorded_endpoint_outcome_expires() -> None:
    endpoints = EndpointSelector([A, B, C], rest_s=2)
    endpoints.record_outcome(A, 10.0, answered=True)
    endpoints.record_outcome(B, 10.0, answered=False)
    assert [endpoints.answered_recently(url, 10.0) for url in (A, B, C)] == [True, False, None]
    assert [endpoints.answered_recently(url, 10.0 + SEEN_S) for url in (A, B)] == [None, None]


def test_trailing_slash_is_stripped() -> None:
    assert EndpointSelector(["http://127.0.0.1:8098/"], rest_s=1).ordered_urls() == [
        "http://127.0.0.1:8098"
    ]


@pytest.mark.parametrize(
    "url",
    [
        "127.0.0.1:8098",
        "ftp://a:1",
        "http://",
        "http://a:0",
        "http://a:99999",
        "http://a:1/riak",
        "http://a:1?x=1",
        "http://[::1",
        "http://user@a:1",
        "http://a..b:1",
        f"http://{'a' * 64}:1",
    ],
)
def test_invalid_endpoint_is_rejected(url: str) -> None:
    with pytest.raises(ConfigError):
        EndpointSelector([url], rest_s=1)


def test_empty_endpoint_list_is_rejected() -> None:
    with pytest.raises(ConfigError):
        EndpointSelector([], rest_s=1)


def test_string_instead_of_list_is_rejected() -> None:
    with pytest.raises(ConfigError):
        EndpointSelector("http://a:1", rest_s=1)
