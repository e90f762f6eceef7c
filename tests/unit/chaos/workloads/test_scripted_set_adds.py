"""Each client performs its scripted additions exactly once."""

import itertools
from random import Random

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient, TrialRequests
from chaos.workloads.elements import decode_elements, outcome_of_set
from chaos.workloads.scripted_set_adds import ScriptedSetAdds
from tests.unit.chaos.little_store import little_store

MODE = ConsistencyMode(r=2, w=2, sloppy=False)


async def test_round_ends_when_every_client_has_written_its_keys() -> None:
    turns, history = (
        ScriptedSetAdds(MODE, keys=3),
        TrialRequests(itertools.count(0.0, 0.5).__next__),
    )
    async with (
        little_store() as store,
        LabClient("a1", "A", {"n1": store.url}, history, 5.0) as one,
        LabClient("b1", "B", {"n1": store.url}, history, 5.0) as other,
    ):
        assert turns.is_round_over
        turns.begin_round({"a1": ["k0", "k2"], "b1": ["k1"]})
        for _ in range(3):
            await turns.run_step(one, Random(1), 0.0)
        assert not turns.is_round_over
        await turns.run_step(other, Random(1), 0.0)
        assert turns.is_round_over
        turns.begin_round({"b1": ["k0"]})
        await turns.run_step(other, Random(1), 0.0)
        held = store.values(f"/types/siblings/buckets/{turns.bucket}/keys/k0")
    written = [(op.client, op.key) for op in history.operations() if op.is_write]
    assert written == [("a1", "k0"), ("a1", "k2"), ("b1", "k1"), ("b1", "k0")]
    of_k0 = [op for op in history.operations() if op.key == "k0"]
    assert outcome_of_set(of_k0, held).acknowledged == decode_elements(held) == {"1", "4"}
