"""The decision table of a delete."""

import pytest

from dynamo.core.objects.deletes import DeleteFindings, DeletePolicy, choose_delete


@pytest.mark.parametrize(
    ("findings", "rules", "first_attempt", "retry"),
    [
        ("", "", "NOTHING", "TOMBSTONE"),
        ("has_target", "", "TOMBSTONE", "TOMBSTONE"),
        ("may_exist", "", "TOMBSTONE", "TOMBSTONE"),
        ("", "deletes_win", "UPDATE", "REJECT_RETRY"),
        ("", "is_typed", "NOTHING", "REJECT_RETRY"),
        ("has_target", "is_ordered", "TOMBSTONE", "TOMBSTONE"),
        ("has_target has_seen_dots", "is_ordered", "UPDATE_OR_TOMBSTONE", "UPDATE_OR_TOMBSTONE"),
        ("has_target has_seen_dots", "is_typed", "TOMBSTONE", "REJECT_RETRY"),
        ("has_target has_seen_dots", "records_exact_resets", "TOMBSTONE", "TOMBSTONE"),
        (
            "has_target has_seen_dots holds_datatype",
            "records_exact_resets",
            "UPDATE_OR_TOMBSTONE",
            "REJECT_RETRY",
        ),
        (
            "has_target has_seen_dots",
            "is_redis records_exact_resets",
            "UPDATE_OR_TOMBSTONE",
            "UPDATE_OR_TOMBSTONE",
        ),
    ],
)
def test_choose_delete(findings, rules, first_attempt, retry):
    found = DeleteFindings(**dict.fromkeys(findings.split(), True))
    policy = DeletePolicy(**dict.fromkeys(rules.split(), True))
    assert choose_delete(found, policy, is_retry=False).name == first_attempt
    assert choose_delete(found, policy, is_retry=True).name == retry
