"""The merged copies of a key show what a read would return."""

from types import SimpleNamespace

import pytest

from dynamo.core.encoding.codec import decode_context, encode_siblings, encode_value
from dynamo.core.ids import ACTOR_BYTES
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.regions.region_config import RegionConfig
from dynamo.core.reports.dots import ActorOwners
from dynamo.core.reports.key_copies import compare_copies, summarize_copy
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY

ROUTE = SimpleNamespace(preference=SimpleNamespace(primaries=["n1"], joining_replicas=()), slots=())
OWNERS = ActorOwners("cluster", ["n1"], RegionConfig())


def report_of(state, conflicts):
    held = [] if state.is_empty else [summarize_copy(encode_siblings(state), 0)]
    return compare_copies({"n1": held}, ROUTE, conflicts, OWNERS, key_hash=0, partition=0)


def test_default_policy_shows_siblings_and_only_the_newest_overwrite():
    state = EMPTY
    policies = [Conflicts.SIBLINGS, Conflicts.LATEST, Conflicts.LATEST, Conflicts.SIBLINGS]
    for number, policy in enumerate(policies):
        value = encode_value(Value(body=b"%d" % number, modified_at_ms=number), policy=policy)
        state = state.write(bytes([number]) * ACTOR_BYTES, value, {}, 0)
    report = report_of(state, Conflicts.CAUSAL)
    shown = [sibling.body for sibling in report.siblings]
    assert (shown, report.allow_mult) == ([b"3", b"2", b"0"], True)
    assert set(shown) == {value.body for _, value in visible_values(state, Conflicts.CAUSAL)}
    assert len(report_of(state, Conflicts.SIBLINGS).siblings) == 4


@pytest.mark.parametrize("conflicts", Conflicts)
def test_missing_key_has_a_context(conflicts):
    assert decode_context(report_of(EMPTY, conflicts).context) == {}
