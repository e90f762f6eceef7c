"""Load shedding: refuses simple requests during an overload without parsing them.

At three times its capacity a node refuses two requests for each one that it serves, so the cost of
a refusal decides how much is left for serving. A read from a socket is refused here only if it is
exactly one request. Anything else goes to the parser, and is refused after that.
"""

import re
from typing import Final

from dynamo.http.dispatcher import Dispatcher
from dynamo.http.paths import DATA_PATHS
from dynamo.http.server.sender import encode_reply

HEAD_BYTES_MAX: Final = 2048

_HEAD: Final = re.compile(
    rb"""
    (GET|HEAD|PUT|POST|DELETE) [ ] (?:%b) [!-~]* [ ] HTTP/1\.1 \r\n
    (?i:
        (?! content-length | transfer-encoding | (?:proxy-)?connection | expect | upgrade
          | origin | x-dynamo-epoch ) (?-i: [\w-]+ : [ -~]* ) \r\n
      | content-length: [ ] (?(2)(?!)) (\d{1,9}) \r\n  # only once
      | x-dynamo-epoch: [ ] (\d{1,9}) \r\n
      | connection: [ ] keep-alive \r\n
    )*
    \r\n
    """
    % "|".join(DATA_PATHS).encode(),
    re.VERBOSE,
)


def method_of_simple_request(data: bytes, epoch: int) -> str | None:
    """The HTTP method, if `data` is exactly one simple data request; else None.

    A request with an `Origin` header or an outdated `X-Dynamo-Epoch` is not simple: its refusal
    needs extra headers.
    """
    if (head := _HEAD.match(data, 0, HEAD_BYTES_MAX)) is None:
        return None
    method, body_bytes, known_epoch = head.groups()
    if head.end() + int(body_bytes or 0) != len(data) or int(known_epoch or epoch) < epoch:
        return None
    return method.decode()


class OverloadReplies:
    """A cache of one server's encoded overload refusals."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        self._lines = ""
        self._encoded_replies: dict[tuple[str, bytes], bytes] = {}

    def refuse_if_simple_request(self, data: bytes) -> bytes | None:
        """The encoded 503 for the request in `data`; None if the request needs the full parser."""
        dispatcher = self._dispatcher
        if (method := method_of_simple_request(data, dispatcher.epoch)) is None:
            return None
        reply = dispatcher.refuse_for_overload(method)
        lines = dispatcher.common_header_lines(None)
        if lines != self._lines:
            self._lines = lines
            self._encoded_replies = {}
        if (refusal := self._encoded_replies.get((method, reply.body))) is None:
            refusal = self._encoded_replies[method, reply.body] = b"".join(
                encode_reply(method, reply, lines)
            )
        return refusal
