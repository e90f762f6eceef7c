"""The rate of background work depends on the latencies of clients."""

import asyncio
from random import Random
from statistics import median, quantiles

import pytest

from chaos.simulation.loop import VirtualLoop, simulate
from dynamo.node.pacing import (
    CYCLE_WINDOWS,
    GROWTH,
    LULL_SAMPLES_MIN,
    LULL_WINDOWS,
    RATE_MAX,
    RATE_MIN,
    RATE_START,
    SAMPLES_MIN,
    TARGET_FACTOR,
    TARGET_S_MIN,
    WINDOW_S,
    EventDrivenMinimumRate,
    Pacer,
)
from tests.unit.http.nodes import running

pytestmark = pytest.mark.core


def _pacer(loop: asyncio.AbstractEventLoop, p99_s_max: float = 0.1) -> Pacer:
    """A pacer whose first lull comes as late as can be."""
    offset_s = LULL_WINDOWS * WINDOW_S - loop.time()
    return Pacer(loop.time, p99_s_max=p99_s_max, wall_ms=lambda: 1000 * (loop.time() + offset_s))


async def _window(pacer: Pacer, latency_s: float, *, works: bool) -> None:
    for _ in range(LULL_SAMPLES_MIN // LULL_WINDOWS):
        pacer.observe_latency(latency_s)
    if works:
        pacer.units += int(pacer.rate)
    await pacer.adapt_rate_after_window()


def test_admit_enforces_rate() -> None:
    async def main(loop: VirtualLoop) -> float:
        pacer = _pacer(loop)
        for _ in range(int(RATE_START)):
            await pacer.admit()
        return loop.time()

    assert simulate(main) == pytest.approx(1.0, rel=0.06)


def test_no_burst_after_idle_period() -> None:
    async def main(loop: VirtualLoop) -> float:
        pacer = _pacer(loop)
        await asyncio.sleep(100.0)
        for _ in range(int(RATE_START)):
            await pacer.admit()
        return loop.time() - 100.0

    assert simulate(main) == pytest.approx(1.0, rel=0.06)


def test_rate_drops_to_minimum_while_requests_are_slow() -> None:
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


def test_rate_recovers_when_requests_are_fast() -> None:
    async def main(loop: VirtualLoop) -> tuple[float, float]:
        pacer = _pacer(loop)
        await _window(pacer, 0.01, works=False)
        await _window(pacer, 0.05, works=True)
        slow = pacer.rate
        await _window(pacer, 0.01, works=True)
        return slow, pacer.rate

    slow, fast = simulate(main)
    assert fast == GROWTH * slow


def test_rate_reaches_maximum_without_requests() -> None:
    async def main(loop: VirtualLoop) -> float:
        pacer = _pacer(loop)
        for _ in range(20):
            await pacer.adapt_rate_after_window()
        return pacer.rate

    assert simulate(main) == RATE_MAX


def test_window_extends_until_enough_samples() -> None:
    async def main(loop: VirtualLoop) -> tuple[float, float]:
        pacer = _pacer(loop)
        await _window(pacer, 0.01, works=False)
        for _ in range(2):
            for _ in range(SAMPLES_MIN // 2):
                pacer.observe_latency(0.05)
            pacer.units += int(pacer.rate)
            before = pacer.rate
            await pacer.adapt_rate_after_window()
        return before, pacer.rate

    before, after = simulate(main)
    assert before == RATE_START
    assert after == max(RATE_START / 4, RATE_MIN)


@pytest.mark.parametrize("latencies_s", [[0.01] * SAMPLES_MIN, [0.11]])
def test_burst_or_very_slow_request_resets_rate(latencies_s):
    async def main(loop):
        pacer = _pacer(loop)
        for _ in range(20):
            await pacer.adapt_rate_after_window()
        for latency_s in latencies_s:
            assert pacer.rate == RATE_MAX
            pacer.observe_latency(latency_s)
        return pacer.rate

    assert simulate(main) == RATE_START


@pytest.mark.parametrize(("latency_s", "rate"), [(0.01, RATE_MAX), (0.11, RATE_MIN)])
@pytest.mark.parametrize("requests", [1, 7])
def test_light_traffic_keeps_maximum_rate_unless_very_slow(requests, latency_s, rate):
    async def main(loop):
        pacer, rates = _pacer(loop), []
        for _ in range(5 * CYCLE_WINDOWS):
            for _ in range(requests):
                pacer.observe_latency(latency_s)
            rates.append(pacer.rate)
            pacer.units += pacer.rate
            await pacer.adapt_rate_after_window()
        return set(rates[3 * CYCLE_WINDOWS :])

    assert simulate(main) == {rate}


def test_rate_does_not_increase_while_underused() -> None:
    async def main(loop: VirtualLoop) -> float:
        pacer = _pacer(loop)
        await _window(pacer, 0.01, works=False)
        for _ in range(SAMPLES_MIN):
            pacer.observe_latency(0.01)
        pacer.units += 1
        await pacer.adapt_rate_after_window()
        return pacer.rate

    assert simulate(main) == RATE_START


def test_target_follows_baseline_latency_within_bounds() -> None:
    async def main(loop: VirtualLoop) -> list[float]:
        targets = []
        for quiet_s in (0.0001, 0.02, 3.0):
            pacer = _pacer(loop)
            await _window(pacer, quiet_s, works=False)
            targets.append(pacer.target_p99_s)
        return targets

    assert simulate(main) == [TARGET_S_MIN, TARGET_FACTOR * 0.02, 0.1]


@pytest.mark.parametrize(("p99_s_min", "is_faster"), [(TARGET_S_MIN, False), (0.02, True)])
def test_rate_increases_while_latency_is_below_configured_minimum(p99_s_min, is_faster):
    async def main(loop):
        pacer = Pacer(loop.time, p99_s_min=p99_s_min, p99_s_max=0.1)
        await _window(pacer, 0.002, works=False)
        for _ in range(CYCLE_WINDOWS - LULL_WINDOWS - 2):
            await _window(pacer, 0.01, works=True)
        return pacer.rate

    assert (simulate(main) > RATE_START) is is_faster


async def _cycles(pacer, count, latency_s):
    for _ in range(count * CYCLE_WINDOWS):
        await _window(pacer, latency_s, works=True)


def test_single_stall_does_not_raise_target():
    async def main(loop):
        pacer = _pacer(loop)
        await _cycles(pacer, 1, 0.01)
        before_s = pacer.target_p99_s
        await _cycles(pacer, 1, 1.0)
        return pacer.target_p99_s / before_s

    assert simulate(main) == 1


@pytest.mark.parametrize("latency_s", [0.005, 0.05])
def test_target_follows_load_change(latency_s):
    async def main(loop):
        pacer = _pacer(loop)
        await _cycles(pacer, 10, 0.01)
        await _cycles(pacer, 4, latency_s)
        return pacer.target_p99_s, pacer.rate

    target_s, rate = simulate(main)
    assert target_s == TARGET_FACTOR * latency_s
    assert rate > RATE_START


def test_short_pause_reduces_rate_only_slightly():
    async def main(loop):
        pacer = _pacer(loop)
        await _cycles(pacer, 2, 0.01)
        before = pacer.rate
        await _window(pacer, 0.01, works=False)
        after_one = pacer.rate
        for _ in range(3 * CYCLE_WINDOWS):
            await _window(pacer, 0.01, works=False)
        return before / after_one, pacer.rate

    assert simulate(main) == (pytest.approx(GROWTH), RATE_START)


def test_rebalance_keeps_its_rate_between_waves():
    async def main(loop):
        pacer = _pacer(loop)
        await _cycles(pacer, 2, 0.01)
        before = pacer.rate
        pacer.charge_copy_get_pause_ms(1, 0)
        for _ in range(CYCLE_WINDOWS):
            await _window(pacer, 0.01, works=False)
        assert pacer.rate == before > RATE_START

    simulate(main)


def test_reduced_rate_applies_only_until_lull_ends():
    async def main(loop):
        pacer = _pacer(loop)
        for _ in range(CYCLE_WINDOWS - LULL_WINDOWS):
            await _window(pacer, 0.01, works=True)
        return pacer.charge_and_get_pause_ms(RATE_MIN / 2), pacer.charge_and_get_pause_ms(
            pacer.rate + RATE_MIN / 2
        )

    assert simulate(main) == pytest.approx((500, 2000), abs=60)


def test_idle_node_never_pauses_background_work():
    async def main(loop):
        pacer = _pacer(loop)
        pauses_ms = []
        for _ in range(3 * CYCLE_WINDOWS):
            await pacer.adapt_rate_after_window()
            pauses_ms.append(pacer.charge_and_get_pause_ms(RATE_MIN))
        return pauses_ms[CYCLE_WINDOWS:]

    assert not any(simulate(main))


def test_rate_stays_high_with_sparse_long_tail_latencies():
    async def main(loop):
        pacer, rng, rates = _pacer(loop), Random(1), []
        for _ in range(200 * CYCLE_WINDOWS):
            for _ in range(SAMPLES_MIN // LULL_WINDOWS):
                pacer.observe_latency(rng.lognormvariate(-6, 1))
            pacer.units += pacer.rate
            await pacer.adapt_rate_after_window()
            rates.append(pacer.rate)
        return median(rates)

    assert simulate(main) > 10 * RATE_MIN


class SharedMachine:
    """Three nodes with endless background work, which slows down the requests of all of them."""

    REQUESTS_PER_S = 100
    MEAN_S = 0.002
    UNITS_PER_S_MAX = 2000
    """The requests get no time at all with so much work."""

    def __init__(self, loop, seed):
        self.latencies_s = []
        self._loop = loop
        self._rng = Random(seed)
        self._worked_s = []
        self._tasks = []
        self.pacers = [self._pacer(self._rng.uniform(0, 0.05)) for _ in range(3)]

    def _pacer(self, clock_error_s):
        now_s = self._loop.time
        return Pacer(now_s, p99_s_max=1.0, wall_ms=lambda: 1000 * (now_s() + clock_error_s))

    def begin(self, job):
        async def repeat(pacer):
            while True:
                await job(pacer)

        self._tasks += [self._loop.create_task(repeat(pacer)) for pacer in self.pacers]

    async def request(self, pacer):
        await asyncio.sleep(self._rng.expovariate(self.REQUESTS_PER_S))
        self._worked_s = [at_s for at_s in self._worked_s if at_s > self._loop.time() - 0.05]
        free_fraction = max(1 - 4 * len(self._worked_s) / 0.05 / self.UNITS_PER_S_MAX, 0.01)
        self.latencies_s.append(self._rng.expovariate(free_fraction / self.MEAN_S))
        pacer.observe_latency(self.latencies_s[-1])

    async def work(self, pacer):
        await pacer.admit(4)
        self._worked_s.append(self._loop.time())

    async def p99_s_during(self, duration_s):
        self.latencies_s = []
        await asyncio.sleep(duration_s)
        return quantiles(self.latencies_s, n=100)[98]

    async def stop(self):
        for task in self._tasks:
            task.cancel()
        await asyncio.wait(self._tasks)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.slow
def test_nodes_sharing_machine_meet_target_together(seed):
    async def main(loop):
        machine = SharedMachine(loop, seed)
        machine.begin(Pacer.adapt_rate_after_window)
        machine.begin(machine.request)
        before_s = await machine.p99_s_during(30)
        machine.begin(machine.work)
        during_s = await machine.p99_s_during(120)
        await machine.stop()
        return during_s / before_s, sum(pacer.units for pacer in machine.pacers) / 120

    factor, units_per_s = simulate(main)
    assert factor < 1.75
    assert units_per_s > 3 * 3 * RATE_MIN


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


def test_guaranteed_rate_below_current_rate_has_no_effect() -> None:
    async def main(loop: VirtualLoop) -> float:
        pacer = _pacer(loop)
        for _ in range(int(RATE_START)):
            await pacer.admit(rate_min=RATE_MIN / 2)
        return loop.time()

    assert simulate(main) == pytest.approx(1.0, rel=0.06)


def test_minimum_rate_follows_event_rate() -> None:
    now_s, events = 0.0, 1000
    allowance = EventDrivenMinimumRate(lambda: now_s, lambda: events, units_each=2.0, spread_s=10.0)
    assert allowance.rate == 0.0
    for _ in range(1000):
        now_s, events = now_s + 0.1, events + 5
        allowance.rate  # noqa: B018  asked now and then
    assert allowance.rate == pytest.approx(2 * 50, rel=0.02)
    now_s += 100.0
    assert allowance.rate < 0.01


async def test_foreground_p99_setting_configures_pacer():
    async with running(foreground_p99_ms_min=20.0) as node:
        assert node.maintenance.pacer.target_p99_s == 0.02
