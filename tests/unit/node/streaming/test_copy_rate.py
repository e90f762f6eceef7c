"""The copy rate that a node measures during a move."""

from dynamo.node.calls import await_commit
from dynamo.node.streaming.copy_rate import BYTES_MIN, RebalanceMeter
from dynamo.storage.engine import PutRow
from dynamo.storage.memory_engine import MemoryEngine, SimulatedDisk
from dynamo.storage.tables import Table


async def test_rate_measured_in_large_rebalance_survives_small_rebalance_and_restart():
    now_s, engine = 0.0, MemoryEngine(SimulatedDisk())
    pace = RebalanceMeter(engine, lambda: now_s)
    assert pace.bytes_per_s == 0
    for name, size_bytes in (b"large", BYTES_MIN), (b"small", 1000):
        pace.begin()
        now_s += 60
        pace.record_stall()
        batch = [PutRow(Table.OBJECTS, name, bytes(size_bytes))]
        await await_commit(lambda on_commit, batch=batch: engine.commit(batch, on_commit))
        now_s += 2
        pace.record_partition_copied()
        assert pace.copy_s == 2
    assert BYTES_MIN / 2 <= RebalanceMeter(engine, lambda: now_s).bytes_per_s < BYTES_MIN / 2 + 100
