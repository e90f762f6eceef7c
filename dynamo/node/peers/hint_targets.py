"""Reads from a peer's reply for which nodes it holds hints."""

import msgspec

from dynamo.core.ids import NodeId
from dynamo.core.reports.local_copies import Hints
from dynamo.rpc.messages.hints import HintsFound
from dynamo.rpc.messages.reports import ReportReply


def targets_in_reply(reply: object) -> set[NodeId] | None:
    """The targets in a reply to `FindHints`, or in a hints report; None if the peer has not said.

    A report covers all buckets together. It is all that the previous feature level offers.
    """
    if isinstance(reply, HintsFound):
        return set(reply.targets)
    if not isinstance(reply, ReportReply):
        return None
    try:
        report = msgspec.json.decode(reply.body, type=Hints)
    except msgspec.DecodeError:
        return None
    return {kept.target for kept in report.hints if kept.hints}
