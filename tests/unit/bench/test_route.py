"""A connection prefers its first choice of node, uses others if it fails, and comes back."""

from dynamo.bench.load import REST_S_MAX, REST_S_MIN, NodeSelector


def test_selector_starts_with_home_node() -> None:
    assert NodeSelector(nodes=3, home=1).pick_node(100.0) == (1, 0.0)


def test_failed_node_is_retried_after_backoff() -> None:
    route = NodeSelector(nodes=3, home=1)
    route.record_failure(1, 100.0)
    assert route.pick_node(100.0) == (2, 0.0)
    route.record_failure(2, 100.0)
    assert route.pick_node(100.0) == (0, 0.0)
    assert route.pick_node(100.0 + REST_S_MIN) == (1, 0.0)


def test_node_with_earliest_backoff_expiry_is_picked_when_all_fail() -> None:
    route = NodeSelector(nodes=2, home=0)
    route.record_failure(0, 100.0)
    route.record_failure(1, 100.05)
    node, wait_s = route.pick_node(100.05)
    assert node == 0
    assert abs(wait_s - (REST_S_MIN - 0.05)) < 1e-9


def test_backoff_grows_to_limit_and_resets_on_success() -> None:
    route = NodeSelector(nodes=1, home=0)
    waits = []
    for _ in range(8):
        route.record_failure(0, 100.0)
        waits.append(round(route.pick_node(100.0)[1], 6))
    assert waits[:3] == [REST_S_MIN, REST_S_MIN * 2, REST_S_MIN * 4]
    assert waits[-1] == REST_S_MAX
    route.record_success(0)
    route.record_failure(0, 200.0)
    assert round(route.pick_node(200.0)[1], 6) == REST_S_MIN


def test_selector_returns_to_home_node_after_backoff() -> None:
    route = NodeSelector(nodes=2, home=0)
    route.record_failure(0, 100.0)
    assert not route.should_return_to_first_choice(1, 100.0)
    assert route.should_return_to_first_choice(1, 100.0 + REST_S_MIN)
    assert not route.should_return_to_first_choice(0, 200.0)
