"""The freeze guard distinguishes a stopped process from a busy one."""

from unittest.mock import Mock

import pytest

from dynamo.api.freezes import FreezeGuard


@pytest.mark.parametrize(
    ("gaps", "is_freeze"),
    [
        pytest.param([(1.9, 0)], False, id="brief stall"),
        pytest.param([(2.1, 0)], True, id="freeze"),
        pytest.param([(8, 7)], False, id="long computation"),
        pytest.param([(0.01, 0.001)] * 2000, False, id="saturated and short of CPU"),
        pytest.param([(0.01, 0.01)] * 2000 + [(2.1, 0)], True, id="freeze while saturated"),
        pytest.param([(11, 11)], True, id="pause that is charged as CPU time"),
    ],
)
async def test_only_time_without_progress_counts_as_a_freeze(gaps, is_freeze):
    now_s = cpu_s = 0.0
    guard, port = FreezeGuard(lambda: now_s, lambda: cpu_s, 10), Mock()
    guard.add_port(port)
    for elapsed_s, used_s in gaps:
        now_s, cpu_s = now_s + elapsed_s, cpu_s + used_s
        guard.check()
    guard.remove_port(port)
    assert port.mark_waiting.called == is_freeze
