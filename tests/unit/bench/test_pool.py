"""Which idle connection gets the next request."""

from dynamo.bench.pool import IdleConnectionPool


def pool_of(*connections):
    pool = IdleConnectionPool()
    for connection in connections:
        pool.add(connection[0], connection)
    return pool


def test_pool_rotates_nodes_and_reuses_most_recent_connection():
    pool, used = pool_of("a1", "a2", "b1", "b2"), []
    for _ in range(4):
        used.append(connection := pool.pop())
        pool.add(connection[0], connection)
    assert sorted(used) == ["a2", "a2", "b2", "b2"]


def test_pool_skips_node_without_idle_connection():
    pool = pool_of("a1", "a2", "b1")
    pool.discard("b", "b1")
    assert [pool.pop(), pool.pop()] == ["a2", "a1"]
    assert not pool
