"""Reports for operators."""

from typing import Annotated

import msgspec

from dynamo.rpc.messages.base import Done, EpochCheck, Precondition, Reply, Request, reply, request

REQUEST_ID_CHARS_MAX = 128


@reply(112)
class ReportReply(Reply):
    """A node's part of a report, in JSON."""

    body: bytes


@request(48, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING, is_step=True)
class AskReport(Request[ReportReply]):
    """Asks for the peer's part of a report for operators.

    Attributes:
        name: which report is wanted (`node/reports/report_requests.py`).
        key: encoded, if the report is about a key; otherwise empty.
    """

    name: str
    key: bytes


@request(51, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)
class LogClientRequestId(Request[Done]):
    """Asks a replica to log the id of a client's request, with the version that it holds.

    Attributes:
        key: the encoded key.
        stands_in_for: the primary whose hint the receiver keeps; "" if it is a primary.
    """

    request_id: Annotated[str, msgspec.Meta(max_length=REQUEST_ID_CHARS_MAX)]
    key: bytes
    stands_in_for: str
