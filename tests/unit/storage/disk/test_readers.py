"""A store counts as cold while its process often waits for pages."""

import asyncio

from chaos.simulation.loop import simulate
from dynamo.storage.disk import readers


def test_many_page_faults_make_a_store_cold_for_a_second_and_few_do_not(monkeypatch):
    faults, told = [0], []
    monkeypatch.setattr(readers, "_major_faults", lambda: faults[0])

    async def main(loop):
        reading, seen = readers.ReaderThreads(told.append), []
        for more, wait_s in ((1, 0.1), (100, 0.1), (0, 0.5), (0, 1)):
            faults[0] += more
            await asyncio.sleep(wait_s)
            seen.append(told[-1])
        reading.close()
        return seen

    assert simulate(main, limit_s=10) == [False, True, True, False]


def test_a_quiet_store_is_sampled_rarely_and_found_cold_within_half_a_second(monkeypatch):
    faults, told = [0], []
    monkeypatch.setattr(readers, "_major_faults", lambda: faults[0])

    async def main(loop):
        reading = readers.ReaderThreads(told.append)
        await asyncio.sleep(5.01)
        assert len(told) <= 11
        faults[0] += 100
        await asyncio.sleep(0.5)
        reading.close()

    simulate(main, limit_s=10)
    assert told[-1]
