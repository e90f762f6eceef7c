"""A watch does not claim to have caught up while it still has to read some keys."""

import pytest

from dynamo.client.watches.events import WatchEvent
from dynamo.client.watches.reported import ReportedStates
from dynamo.core.bulk.bulk import BulkSibling
from dynamo.core.encoding.codec import encode_context
from dynamo.core.ids import ACTOR_BYTES


def test_watch_is_synced_only_once_each_large_key_has_a_result_or_an_error():
    reported = ReportedStates(is_prefix=True)
    for key in ("read", "failed"):
        reported.on_event(WatchEvent(key=key, too_large=True))
    reported.on_event(WatchEvent(synced=True))
    assert not reported.is_synced
    reported.needed_reads[b"read"].has_result = True
    assert not reported.is_synced
    reported.key_errors[b"failed"] = "no response"
    assert reported.is_synced


@pytest.mark.parametrize(
    ("context", "is_deleted"),
    [(None, False), (encode_context({}), False), (encode_context({bytes(ACTOR_BYTES): 2}), True)],
    ids=["no context", "a missing key's context", "a tombstone's context"],
)
def test_stand_ins_prove_a_delete_only_with_a_tombstone(context, is_deleted):
    reported = ReportedStates(is_prefix=False)
    assert reported.on_event(WatchEvent(key="k", values=[BulkSibling(value="v")]))
    reported.on_disconnected()
    state = reported.on_event(WatchEvent(key="k", values=[], context=context, primaries=0))
    assert (state is not None) == is_deleted
    assert (b"k" in reported.needed_reads) != is_deleted
