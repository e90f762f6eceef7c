"""A watch does not claim to have caught up while it still has to read some keys."""

from dynamo.client.watches.events import WatchEvent
from dynamo.client.watches.reported import ReportedStates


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
