"""The checker for consistent keys, tested with handwritten histories."""

import pytest

from chaos.checkers.linearizability.compare_and_set import Version
from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.conditions.register import Call, broken_rules

UNKNOWN, REFUSED = Outcome.UNKNOWN, Outcome.FAILED


def put(value, result=204, *, expects=None, ttl_s=0.0):
    return "put", result, {"value": value, "expects": expects, "ttl_s": ttl_s}


def get(value=None, etag=None):
    return "get", 200 if value else 404, {"shown": Version(value, etag)}


def restore(value):
    return "restore", 204, {"value": value}


DELETE, FLUSH, TOUCH = (("delete", 204, {}), ("flush", 204, {}), ("touch", 204, {}))
FIRST = put(1), get(1, "a")


def rules_broken_by(*steps):
    """Each step takes a second, and the steps in a list run at the same time."""
    history = []
    for at_s, step in enumerate(steps):
        for verb, result, given in step if isinstance(step, list) else [step]:
            history.append(one := Call(verb, verb, "n1", at_s, **given))
            one.outcome = result if isinstance(result, Outcome) else Outcome.ACKNOWLEDGED
            if one.is_acknowledged:
                one.ended_s, one.status = at_s + 0.9, result
    return [rule for rule, _ in broken_rules(history, 0.0)]


ACCEPTED = {
    "one of two racers wins": ([put(1, 412), put(2)], get(2, "a")),
    "a write with the current tag": (*FIRST, put(2, expects="a"), put(3, 412, expects="a")),
    "an unknown outcome takes effect late": (put(1, UNKNOWN), get(), get(1, "a")),
    "an unknown outcome never does": (put(1, UNKNOWN), put(2), get(2, "a")),
    "a value expires": (put(1, ttl_s=2.0), get(1, "a"), get(), put(2)),
    "a touch ends the TTL": (put(1, ttl_s=2.0), TOUCH, *[get(1, "a")] * 4),
    "a restore makes a new version": (*FIRST, FLUSH, restore(1), get(1, "b")),
}

CONVICTED = {
    "two racers win": ("linearizable", [put(1), put(2)]),
    "no racer wins": ("linearizable", [put(1, 412), put(2, 412)]),
    "a write that got 412 shows": ("linearizable", *FIRST, put(2, 412, expects="a"), get(2, "b")),
    "a definite failure shows": ("linearizable", put(1, REFUSED), get(1, "a")),
    "a 412 rests on a lost write": ("linearizable", put(1, UNKNOWN), put(2, 412), get()),
    "a read goes back": ("linearizable", put(1, UNKNOWN), get(1, "a"), get()),
    "a create holds twice": ("linearizable", put(1, UNKNOWN), get(1), DELETE, get(1)),
    "a tag holds after a delete": ("linearizable", *FIRST, DELETE, put(2, expects="a")),
    "a restore brings a tag back": ("linearizable", *FIRST, DELETE, restore(1), get(1, "a")),
    "a value expires early": ("linearizable", put(1, ttl_s=9.0), get()),
    "a value expires late": ("linearizable", put(1, ttl_s=0.5), get(1), get(1)),
    "a tag changes": ("unstable", *FIRST, get(1, "b")),
    "a tag returns": ("returned", *FIRST, FLUSH, put(2), get(2, "a")),
}


@pytest.mark.parametrize("name", ACCEPTED)
def test_valid_history_is_accepted(name):
    assert not rules_broken_by(*ACCEPTED[name])


@pytest.mark.parametrize("name", CONVICTED)
def test_invalid_history_is_rejected(name):
    rule, *steps = CONVICTED[name]
    assert rules_broken_by(*steps) == [rule]
