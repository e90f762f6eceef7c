"""Reports for operators."""

from dynamo.rpc.messages.base import Fence, Reply, Request, reply, request


@reply(112)
class ReportMade(Reply):
    """A node's part of a report, in JSON."""

    body: bytes


@request(48, fence=Fence.NONE, is_write=False)
class AskReport(Request[ReportMade]):
    """Asks for the peer's part of a report for operators.

    Attributes:
        name: of the report (`node/reports/report_requests.py`).
        key: encoded, if the report is about a key; otherwise empty.
    """

    name: str
    key: bytes
