"""Planted bugs in the order of conditional writes, in kept attributes, and in late overwrites."""

from contextlib import contextmanager
from dataclasses import replace

from dynamo.api.client_source import ClientSource
from dynamo.client.bucket_requests import BucketRequestSender
from dynamo.client.buckets import BucketClient
from dynamo.core import conditional_order
from dynamo.core.expiry import expiry_times
from dynamo.core.objects import kept_attributes
from dynamo.http.server.connection import HttpConnection
from dynamo.node.requests.writes import put, version_generator
from dynamo.node.updates import objects
from tests.planted.replacing import replaced

HOUR_MS = 3_600_000


def _returning(result):
    return lambda _: lambda *_, **__: result


# -- the client ------------------------------------------------------------------------------------


def update_needs_no_majority():
    """An update without a merge function has a sloppy read and a sloppy condition."""

    def wrong(right):
        def send(sender, key, request, options, *others, **keywords):
            sloppy = {
                name: True for name in ("sloppy_condition", "sloppy_quorum") if name in options
            }
            return right(sender, key, request, {**options, **sloppy}, *others, **keywords)

        return send

    return replaced(BucketRequestSender, "send_request", wrong)


def merging_update_needs_majority():
    def wrong(right):
        return lambda *others, **options: right(*others, **options | {"needs_condition": True})

    return replaced(BucketClient, "_conditions_for_update", wrong)


# -- conditional writes among others (`dynamo/core/objects/overwrites.py`) -------------------------


def overwrite_spares_concurrent_update():
    return replaced(conditional_order, "OVERWRITE_WINDOW_MS", lambda _: -HOUR_MS)


def overwrite_has_no_deadline():
    """However late it arrives, it supersedes the updates that it has not seen."""
    return replaced(conditional_order, "OVERWRITE_WINDOW_MS", lambda _: HOUR_MS)


def cut_off_overwrite_is_not_marked():
    return replaced(put, "mark_if_cut_off", _returning(None))


def update_of_earlier_term_survives():
    return replaced(conditional_order, "is_of_earlier_term", _returning(False))


def update_replaces_write_that_no_majority_has():
    """If a later term supersedes the update, the write that it has replaced is lost with it."""
    return replaced(objects, "replaced_without_term", _returning({}))


# -- kept attributes (`dynamo/core/objects/kept_attributes.py`) ------------------------------------


def links_are_not_kept():
    def wrong(right):
        return lambda value, *others: replace(right(value, *others), links=value.links)

    return replaced(kept_attributes, "_with_entries", wrong)


def kept_expiry_moves():
    """Each update shortens the TTL by a millisecond."""

    def wrong(right):
        def keep(*arguments):
            kept = right(*arguments)
            if (expires_at_ms := kept.value.expires_at_ms) is None:
                return kept
            return kept._replace(value=replace(kept.value, expires_at_ms=expires_at_ms - 1))

        return keep

    return replaced(version_generator, "with_kept_attributes", wrong)


def touch_misses_concurrent_update():
    """A touch applies only to the values that it names, not to those that kept their expiry."""
    return replaced(
        expiry_times,
        "_expiries_set_by",
        lambda _: lambda touch, _siblings: expiry_times.decode_expiry_times(touch.body),
    )


def kept_touch_misses_siblings():
    """The first update that replaces a touch takes it away from the other siblings."""
    return replaced(expiry_times, "_expiries_from_kept_touches", _returning({}))


# -- abandoned overwrites (`dynamo/core/objects/late_writes.py`) -----------------------------------


@contextmanager
def abandoned_overwrite_carries_on():
    """The checks back each other up, so `test_abandoned_writes.py` removes them one at a time."""
    with (
        replaced(HttpConnection, "_probe_client", _returning(None)),
        replaced(HttpConnection, "_on_close_after_stall", _returning(None)),
        replaced(ClientSource, "is_waiting_after_read", _returning(True)),
        replaced(version_generator, "context_sparing_later_writes", _returning(None)),
        replaced(put.PutSteps, "mark_if_abandoned", _returning(None)),
    ):
        yield


def slowly_forwarded_overwrite_is_not_returned():
    return replaced(put, "DATE_VALID_S", lambda _: HOUR_MS / 1000)
