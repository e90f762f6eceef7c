"""Byte counts per link, including connections that Toxiproxy does not count."""

from chaos.clusters.proxies.toxiproxy.traffic import ByteCounter, ConnectionTraffic


def test_open_and_closed_connections_are_summed():
    assert ByteCounter().update(
        [ConnectionTraffic(1, 50, 7), ConnectionTraffic(1, 51, 2)], {1: 10, 2: 3}
    ) == {
        1: 19,
        2: 3,
    }


def test_connection_missed_by_toxiproxy_is_counted():
    carried = ByteCounter()
    carried.update([ConnectionTraffic(1, 50, 7)], {1: 0})
    assert carried.update([], {1: 0}) == {1: 7}
    assert carried.update([ConnectionTraffic(1, 50, 1)], {1: 0}) == {1: 8}


def test_connection_counted_by_toxiproxy_is_not_doubled():
    carried = ByteCounter()
    carried.update([ConnectionTraffic(1, 50, 7)], {1: 0})
    assert carried.update([], {1: 9}) == {1: 9}


def test_reused_port_is_new_connection():
    carried = ByteCounter()
    carried.update([ConnectionTraffic(1, 50, 7)], {1: 0})
    assert carried.update([ConnectionTraffic(1, 50, 2)], {1: 0}) == {1: 9}


def test_byte_count_never_decreases():
    carried = ByteCounter()
    carried.update([ConnectionTraffic(1, 50, 7)], {1: 7})
    assert carried.update([], {1: 7}) == {1: 14}
