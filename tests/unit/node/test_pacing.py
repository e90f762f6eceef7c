"""The rate of background work depends on the latencies of clients."""

import asyncio

import pytest

from dynamo.node.pacing import (
    GROWTH,
    RATE_MAX,
    RATE_MIN,
    RATE_START,
    SAMPLES_MIN,
    TARGET_FACTOR,
    TARGET_S_MIN,
    Allowance,
    Pacer,
)
from tests.simulation.loop import VirtualLoop, simulate


def _pacer(loop: asyncio.AbstractEventLoop, p99_s_max: float = 0.1) -> Pacer:
    return Pacer(loop.time, p99_s_max=p99_s_max)


async def _window(pacer: Pacer, latency_s: float, *, works: bool) -> None:
    for _ in range(SAMPLES_MIN):
        pacer.observe(latency_s)
    if works:
        pacer.units += int(pacer.rate)
    await pacer.step()


def test_the_rate_is_the_number_of_units_per_second() -> None:
    async def main(loop: VirtualLoop) -> float:
        pacer = _pacer(loop)
        for _ in range(int(RATE_START)):
            await pacer.admit()
        return loop.time()

    assert simulate(main) == pytest.approx(1.0, rel=0.06)


def test_there_is_no_burst_after_a_pause() -> None:
    async def main(loop: VirtualLoop) -> float:
        pacer = _pacer(loop)
        await asyncio.sleep(100.0)
        for _ in range(int(RATE_START)):
            await pacer.admit()
        return loop.time() - 100.0

    assert simulate(main) == pytest.approx(1.0, rel=0.06)


def test_background_work_slows_down_while_requests_are_slow_and_never_ends() -> None:
    async def main(loop: VirtualLoop) -> list[float]:
        pacer = _pacer(loop)
        await _window(pacer, 0.01, works=False)
        rates = []
        for _ in range(10):
            await _window(pacer, 0.05, works=True)
            rates.append(pacer.rate)
        return rates

    rates = simulate(main)
    assert rates[0] == max(RATE_START / 4, RATE_MIN)
    assert min(rates) == RATE_MIN


def test_background_work_speeds_up_again_when_requests_are_fast() -> None:
    async def main(loop: VirtualLoop) -> tuple[float, float]:
        pacer = _pacer(loop)
        await _window(pacer, 0.01, works=False)
        await _window(pacer, 0.05, works=True)
        slow = pacer.rate
        await _window(pacer, 0.01, works=True)
        return slow, pacer.rate

    slow, fast = simulate(main)
    assert fast == GROWTH * slow


def test_without_requests_the_rate_is_the_maximum() -> None:
    async def main(loop: VirtualLoop) -> float:
        pacer = _pacer(loop)
        for _ in range(20):
            await pacer.step()
        return pacer.rate

    assert simulate(main) == RATE_MAX


def test_a_window_continues_until_there_are_enough_requests() -> None:
    async def main(loop: VirtualLoop) -> tuple[float, float]:
        pacer = _pacer(loop)
        await _window(pacer, 0.01, works=False)
        for _ in range(2):
            for _ in range(SAMPLES_MIN // 2):
                pacer.observe(0.05)
            pacer.units += int(pacer.rate)
            before = pacer.rate
            await pacer.step()
        return before, pacer.rate

    before, after = simulate(main)
    assert before == RATE_START
    assert after == max(RATE_START / 4, RATE_MIN)


def test_the_first_request_resets_the_rate() -> None:
    async def main(loop: VirtualLoop) -> float:
        pacer = _pacer(loop)
        for _ in range(20):
            await pacer.step()
        assert pacer.rate == RATE_MAX
        pacer.observe(0.01)
        return pacer.rate

    assert simulate(main) == RATE_START


def test_the_rate_does_not_rise_if_it_is_not_used() -> None:
    async def main(loop: VirtualLoop) -> float:
        pacer = _pacer(loop)
        await _window(pacer, 0.01, works=False)
        for _ in range(SAMPLES_MIN):
            pacer.observe(0.01)
        pacer.units += 1
        await pacer.step()
        return pacer.rate

    assert simulate(main) == RATE_START


def test_the_target_follows_the_quiet_latency_within_bounds() -> None:
    async def main(loop: VirtualLoop) -> list[float]:
        targets = []
        for quiet_s in (0.0001, 0.02, 3.0):
            pacer = _pacer(loop)
            await _window(pacer, quiet_s, works=False)
            targets.append(pacer.target_s)
        return targets

    assert simulate(main) == [TARGET_S_MIN, TARGET_FACTOR * 0.02, 0.1]


def test_one_stall_hardly_raises_the_target() -> None:
    async def main(loop: VirtualLoop) -> float:
        pacer = _pacer(loop)
        await _window(pacer, 0.01, works=False)
        before_s = pacer.target_s
        await _window(pacer, 1.0, works=False)
        return pacer.target_s / before_s

    assert simulate(main) < 1.25


def test_latencies_at_the_lowest_rate_become_the_new_normal() -> None:
    async def main(loop: VirtualLoop) -> tuple[float, float]:
        pacer = _pacer(loop, p99_s_max=1.0)
        await _window(pacer, 0.01, works=False)
        for _ in range(30):
            await _window(pacer, 0.05, works=True)
        return pacer.target_s, pacer.rate

    target_s, rate = simulate(main)
    assert target_s > 0.05
    assert rate > RATE_MIN


def test_work_with_a_guaranteed_rate_does_not_delay_other_work() -> None:
    async def main(loop: VirtualLoop) -> tuple[float, float, int]:
        pacer = _pacer(loop)
        for _ in range(100):
            await pacer.admit(100, rate_min=10 * RATE_START)
        guaranteed_s = loop.time()
        for _ in range(int(RATE_START)):
            await pacer.admit()
        return guaranteed_s, loop.time() - guaranteed_s, pacer.units

    guaranteed_s, others_s, units = simulate(main)
    assert guaranteed_s == pytest.approx(100 * 100 / (10 * RATE_START), rel=0.06)
    assert others_s == pytest.approx(1.0, rel=0.06)
    assert units < RATE_START + 200, "guaranteed work does not count"


def test_a_guarantee_below_the_rate_changes_nothing() -> None:
    async def main(loop: VirtualLoop) -> float:
        pacer = _pacer(loop)
        for _ in range(int(RATE_START)):
            await pacer.admit(rate_min=RATE_MIN / 2)
        return loop.time()

    assert simulate(main) == pytest.approx(1.0, rel=0.06)


def test_an_allowance_follows_the_rate_of_events() -> None:
    now_s, events = 0.0, 1000
    allowance = Allowance(lambda: now_s, lambda: events, units_each=2.0, spread_s=10.0)
    assert allowance.rate == 0.0
    for _ in range(1000):
        now_s, events = now_s + 0.1, events + 5
        allowance.rate  # noqa: B018  asked now and then
    assert allowance.rate == pytest.approx(2 * 50, rel=0.02)
    now_s += 100.0
    assert allowance.rate < 0.01
