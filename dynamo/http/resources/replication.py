"""Reports a request's replication to the client, in a header and a warning."""

from dynamo.api.objects import REDUCED_DURABILITY
from dynamo.core.quorums.replication import Replication
from dynamo.http.reply import HttpReply, with_stand_in_header
from dynamo.http.request import HttpRequest


def report_replication(
    request: HttpRequest, reply: HttpReply, replication: Replication
) -> HttpReply:
    """Add any durability warning to `request`, and return `reply` with any stand-in header."""
    if replication.is_less_durable:
        request.warnings += (REDUCED_DURABILITY,)
    if replication.is_from_stand_ins:
        return with_stand_in_header(reply)
    return reply
