"""What a link has carried, where Toxiproxy forgets some connections."""

from chaos.clusters.proxies.toxiproxy.traffic import ByteCounter, ConnectionTraffic


def test_open_and_ended_connections_are_added_up():
    assert ByteCounter().update(
        [ConnectionTraffic(1, 50, 7), ConnectionTraffic(1, 51, 2)], {1: 10, 2: 3}
    ) == {
        1: 19,
        2: 3,
    }


def test_a_connection_that_toxiproxy_does_not_count_is_not_lost():
    carried = ByteCounter()
    carried.update([ConnectionTraffic(1, 50, 7)], {1: 0})
    assert carried.update([], {1: 0}) == {1: 7}
    assert carried.update([ConnectionTraffic(1, 50, 1)], {1: 0}) == {1: 8}


def test_a_connection_that_toxiproxy_counts_is_counted_once():
    carried = ByteCounter()
    carried.update([ConnectionTraffic(1, 50, 7)], {1: 0})
    assert carried.update([], {1: 9}) == {1: 9}


def test_a_port_that_is_used_again_is_another_connection():
    carried = ByteCounter()
    carried.update([ConnectionTraffic(1, 50, 7)], {1: 0})
    assert carried.update([ConnectionTraffic(1, 50, 2)], {1: 0}) == {1: 9}


def test_what_was_carried_never_shrinks():
    carried = ByteCounter()
    carried.update([ConnectionTraffic(1, 50, 7)], {1: 7})
    assert carried.update([], {1: 7}) == {1: 14}
