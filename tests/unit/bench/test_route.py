"""A connection prefers its first choice of node, uses others if it fails, and comes back."""

from dynamo.bench.load import REST_S_MAX, REST_S_MIN, NodeSelector


def test_a_connection_starts_with_its_first_choice() -> None:
    assert NodeSelector(nodes=3, home=1).pick_node(100.0) == (1, 0.0)


def test_a_node_that_failed_is_left_alone_and_then_tried_again() -> None:
    route = NodeSelector(nodes=3, home=1)
    route.record_failure(1, 100.0)
    assert route.pick_node(100.0) == (2, 0.0)
    route.record_failure(2, 100.0)
    assert route.pick_node(100.0) == (0, 0.0)
    assert route.pick_node(100.0 + REST_S_MIN) == (1, 0.0)


def test_when_all_nodes_pause_the_first_to_end_its_pause_is_next() -> None:
    route = NodeSelector(nodes=2, home=0)
    route.record_failure(0, 100.0)
    route.record_failure(1, 100.05)
    node, wait_s = route.pick_node(100.05)
    assert node == 0
    assert abs(wait_s - (REST_S_MIN - 0.05)) < 1e-9


def test_the_pause_grows_to_a_limit_and_is_reset_by_success() -> None:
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


def test_a_connection_returns_to_its_first_choice_after_the_pause() -> None:
    route = NodeSelector(nodes=2, home=0)
    route.record_failure(0, 100.0)
    assert not route.should_return_to_first_choice(1, 100.0)
    assert route.should_return_to_first_choice(1, 100.0 + REST_S_MIN)
    assert not route.should_return_to_first_choice(0, 200.0)
