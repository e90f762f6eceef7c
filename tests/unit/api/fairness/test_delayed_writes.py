"""The rule that decides whether a delayed write may start."""

import pytest

from dynamo.api.fairness.delayed_writes import ClientPresence, may_write_start

OPEN, UNKNOWN, ENDED = ClientPresence.OPEN, ClientPresence.UNKNOWN, ClientPresence.ENDED


@pytest.mark.parametrize(
    ("waited_s", "stalled_s", "allowed"),
    [
        (0, 0, {OPEN, UNKNOWN, ENDED}),
        (0.02, 0.02, {OPEN, UNKNOWN, ENDED}),
        (0.021, 0, {OPEN, UNKNOWN}),
        (4, 4, {OPEN, UNKNOWN}),
        (3600, 4, {OPEN, UNKNOWN}),
        (4.001, 4.001, {OPEN}),
        (3600, 3600, {OPEN}),
    ],
)
def test_longer_delay_requires_more_evidence_of_the_client(waited_s, stalled_s, allowed):
    assert allowed == {
        presence
        for presence in ClientPresence
        if may_write_start(presence, waited_s=waited_s, stalled_s=stalled_s)
    }
