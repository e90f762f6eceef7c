"""Seeds of `--only keys` that find a fault of the store which is not mended yet.

Once it is, the seed passes, and joins those that must hold. Another change can give a seed another
course too: then search for a new one.
"""

import pytest

from tests.simulation import swarm

pytestmark = [pytest.mark.simulation, pytest.mark.thorough]

KNOWN_FAULTS = (
    (3, "planned", "the last pop of a long pipeline is begun without the time to end"),
    (42, "planned", "a move stops the writes of a large key while it is copied"),
    (201, "linearizable", "RENAME deletes writes that it has not copied"),
    (290, "linearizable", "a restore joins two lists by position"),
    (194, "linearizable", "a restore silently skips a key that was written after a flush"),
)


class RuleBroken(Exception):
    """The expected failure. No other counts as one."""


def expected_to_fail(seed, rule, kind):
    mark = pytest.mark.xfail(reason=kind, raises=RuleBroken, strict=True)
    return pytest.param(seed, rule, marks=mark)


@pytest.mark.parametrize(("seed", "rule"), [expected_to_fail(*row) for row in KNOWN_FAULTS])
def test_the_rules_hold(seed, rule):
    result = swarm.run(seed, only="keys")
    if any(violation.rule == rule for violation in result.violations):
        raise RuleBroken(str(result))
    assert not result.violations, str(result)
