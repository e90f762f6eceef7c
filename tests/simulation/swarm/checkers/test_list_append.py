"""The checker of strict serializability accepts correct histories, and names each anomaly."""

import random
import re

import pytest

from tests.simulation.support.checks import Outcome
from tests.simulation.swarm.checkers.list_append import Append, Read, Transaction, check

OUTCOMES = {"": Outcome.ACKNOWLEDGED, "?": Outcome.UNKNOWN, "!": Outcome.FAILED}


def parse(text):
    """In `0-5? x+1 y=23`, the times and the outcome are followed by an append and a read."""
    head, *words = text.split()
    began, ended, mark = re.fullmatch(r"(\d+)-(\d+)([?!]?)", head).groups()
    steps = [
        Append(word[0], int(word[2:])) if word[1] == "+" else Read(word[0], (*map(int, word[2:]),))
        for word in words
    ]
    return Transaction(tuple(steps), int(began), int(ended), OUTCOMES[mark])


def broken_rules(history):
    return {violation.rule for violation in check([parse(text) for text in history.split(";")])}


@pytest.mark.parametrize(
    "history",
    [
        pytest.param("0-1 x+1 y+2; 2-3 x=1 y=2", id="serial"),
        pytest.param("0-9 x+1; 1-8 x+2; 10-11 x=21", id="concurrent appends in either order"),
        pytest.param("0-9 x+1 y+2; 1-2 x= y=; 3-4 x=1 y=2", id="reads during a transaction"),
        pytest.param("0-1 x+1; 2-3 x=1 x+2 x=12", id="own append"),
        pytest.param("0-1? x+1 y+2; 2-3 x= y=", id="unknown outcome without effect"),
        pytest.param("0-1? x+1; 2-3 x+2 x=2; 4-5 x=21", id="unknown outcome with a late effect"),
        pytest.param("0-1! x+1 y=7; 2-3 x=", id="reads of a failed transaction are ignored"),
        pytest.param("0-1 x+1; 1-2 x=", id="equal times are concurrent"),
    ],
)
def test_correct_history_is_accepted(history):
    assert broken_rules(history) == set()


@pytest.mark.parametrize(
    ("history", "rule"),
    [
        pytest.param("0-1 y+1; 2-3 x=1", "invented", id="element of another key"),
        pytest.param("0-1? x+1; 2-3 x=11", "duplicated", id="applied twice"),
        pytest.param("0-1! x+1; 2-3 x=1", "aborted read", id="G1a"),
        pytest.param("0-5 x+1 x+2; 1-2 x=1", "intermediate", id="G1b"),
        pytest.param("0-5 x+1 x+2; 0-5 x+3; 6-7 x=132", "intermediate", id="interleaved"),
        pytest.param("0-5 x+1; 0-5 x+2; 1-2 x=1; 1-2 x=2", "order", id="diverging reads"),
        pytest.param("0-1 x+1 x=", "internal", id="own append is missing"),
        pytest.param("0-1 x=1 x+1", "internal", id="own later append is visible"),
        pytest.param("0-5 x+1; 0-5 x= x=1", "internal", id="non-repeatable read"),
        pytest.param("0-1 x+1; 2-3 x=", "lost", id="acknowledged append"),
        pytest.param("0-1? x+1 y+2; 2-3 x=1; 4-5 y=", "lost", id="half of an unknown outcome"),
        pytest.param("0-9 x+1; 1-2 x=1; 3-4 x=", "lost", id="a read goes back"),
        pytest.param("0-5 x+1 y+2; 0-5 x+3 y+4; 6-7 x=13 y=42", "cycle", id="G0"),
        pytest.param("0-5 x+1 y=2; 0-5 y+2 x=1", "cycle", id="G1c"),
        pytest.param("0-5 x+1 y+2; 1-4 x=1 y=", "cycle", id="read skew"),
        pytest.param("0-5 x= y+1; 0-5 y= x+2", "cycle", id="write skew"),
        pytest.param("0-5 x= x+1; 0-5 x= x+2", "cycle", id="lost update"),
        pytest.param("0-1 x+1; 2-3 x+2; 4-5 x=21", "cycle", id="appends against real time"),
        pytest.param("1-2 x+1; 3-4 y+2; 0-9 x= y=2", "cycle", id="serializable but not strictly"),
        pytest.param("0-1 x=1; 2-3? x+1", "cycle", id="read from the future"),
    ],
)
def test_anomaly_is_reported(history, rule):
    assert broken_rules(history) == {rule}


@pytest.mark.parametrize("seed", range(8))
def test_random_serial_execution_is_accepted(seed):
    rng = random.Random(seed)
    lists = dict.fromkeys("xyz", ())
    history = []
    for instant in range(100):
        outcome = rng.choice(list(Outcome))
        after = dict(lists)
        steps = []
        for number, key in enumerate(rng.choices("xyz", k=3), 3 * instant):
            if rng.random() < 0.5:
                after[key] += (number,)
                steps.append(Append(key, number))
            else:
                steps.append(Read(key, after[key]))
        if outcome is Outcome.ACKNOWLEDGED or (outcome is Outcome.UNKNOWN and rng.random() < 0.5):
            lists = after
        began_s = instant - rng.uniform(0, 5)
        history.append(Transaction(tuple(steps), began_s, instant + rng.uniform(0, 5), outcome))
    rng.shuffle(history)
    assert check(history) == []
