"""The urgency of health findings."""

import msgspec

from dynamo.core.reports.health_summary import Finding, Severity


def test_urgency_does_not_depend_on_wording():
    assert not Finding(Severity.WARN, "", "", "No action is needed.", "").presses
    assert Finding(Severity.WARN, "", "", "Act now.", "", presses=True).presses


def test_bad_finding_is_always_urgent():
    texts = dict.fromkeys(("meaning", "sentence", "can_wait", "to_do"), "")
    assert msgspec.convert({"tone": "bad", "presses": False, **texts}, Finding).presses
