"""Ways in which a transfer over a slow link can stall, block the link or resurrect a value."""

from collections import Counter
from unittest.mock import patch

from dynamo.node.peers.slow_links import calls, handler, sender
from dynamo.node.peers.slow_links.sender import SlowLinkSender
from dynamo.node.requests.primary_wait import PrimaryWait
from dynamo.node.stores.removal_tracker import RemovalTracker
from dynamo.node.transfers import futile_reads
from dynamo.node.transfers.measured_link import MeasuredLink, RepairInProgress
from dynamo.node.transfers.staging import StagingArea
from dynamo.node.transfers.window import CongestionWindow
from dynamo.rpc.lanes import Lane
from tests.planted.replacing import replaced


def does_not_hold_the_keys_of_a_write():
    return patch.object(sender, "keys_in", lambda _message: ())


def does_not_hold_the_keys_of_a_staged_reply():
    return patch.object(handler, "keys_in", lambda _message: ())


def holds_keys_only_when_a_transfer_begins():
    return patch.object(RemovalTracker, "_record_keys_in_transit_again", lambda _tracker: None)


def does_not_resume_transfers():
    return patch.object(calls, "_can_resume_after", lambda _error: False)


def never_applies_the_window():
    return patch.object(SlowLinkSender, "suspect_link", lambda _sender, *_: None)


def never_shrinks_the_window():
    return patch.object(CongestionWindow, "shrink_to", lambda _window, _size_bytes: None)


def keeps_abandoned_transfers():
    return patch.object(StagingArea, "_expire_later", lambda *_: None)


def queues_every_read_repair():
    class Forgetful(dict):
        def get(self, _key):
            return None

        def pop(self, _key):
            return RepairInProgress(b"")

    def wrong(initialize):
        def initialize_forgetful(link, *arguments, **options):
            initialize(link, *arguments, **options)
            link.read_repairs = Forgetful()

        return initialize_forgetful

    return replaced(MeasuredLink, "__init__", wrong)


def lets_clients_bypass_the_window():
    def wrong(send):
        def send_clients_whole(link_sender, node, request, timeout_s, on_reply, lane):
            if lane is Lane.CLIENT:
                link_sender._send_whole(node, request, timeout_s, on_reply)
            else:
                send(link_sender, node, request, timeout_s, on_reply, lane)

        return send_clients_whole

    return replaced(SlowLinkSender, "send", wrong)


def never_pauses_futile_reads():
    return patch.object(futile_reads, "PAUSE_FACTOR", 0)


def never_notices_that_reads_crowd_a_link():
    return patch.object(SlowLinkSender, "_record_crowding", lambda *_: None)


def counts_writes_whose_pieces_are_outstanding():
    def wrong(track_delivery):
        def track_as_if_sent_whole(wait, pending):
            with patch.object(wait._ctx.slow_links, "writes_in_pieces", Counter()):
                track_delivery(wait, pending)

        return track_as_if_sent_whole

    return replaced(PrimaryWait, "track_delivery", wrong)
