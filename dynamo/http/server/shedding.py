"""Load shedding: refuses simple requests during an overload without parsing them.

At three times its capacity a node refuses two requests for each one that it serves, so the cost of
a refusal decides how much is left for serving. A read from a socket is refused here only if it is
exactly one small request for one key. Anything else goes to the parser, and is refused after that.
"""

import re
from typing import Final

from dynamo.api.client_source import ClientSource
from dynamo.api.fairness.workloads import SMALL, WorkloadName
from dynamo.core.ids import DEFAULT_BUCKET_TYPE
from dynamo.core.sizes import SEPARATE_WORKLOAD_BYTES_MIN
from dynamo.http.credentials import credentials_in
from dynamo.http.dispatcher import Dispatcher
from dynamo.http.json_errors import format_error_for_path, has_json_errors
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

_KEY_PATH: Final = re.compile(
    rb"[A-Z]+ (?:/types/([\w.:~-]+))?/buckets/([\w.:~-]+)/(?:keys|datatypes|counters)/[^/ ?#]"
)
_AUTHORIZATION: Final = re.compile(rb"(?:[^\r]+\r\n)+?authorization: *([ -~]*)", re.IGNORECASE)
_CACHED_REPLIES_MAX: Final = 256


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
        self._encoded_replies: dict[tuple[str, WorkloadName, bool, bool], bytes] = {}

    def refuse_if_simple_request(self, data: bytes, client: ClientSource) -> bytes | None:
        """The encoded 503 for the request in `data`; None if the request needs the full parser."""
        dispatcher = self._dispatcher
        name = self._workload_of(data, client)
        if name is None or not dispatcher.gate.scheduler.must_reject(name):
            return None
        if (method := method_of_simple_request(data, dispatcher.epoch)) is None:
            return None
        dispatcher.http_admission.count_rejection(method, name)
        lines = dispatcher.common_header_lines(None)
        if lines != self._lines or len(self._encoded_replies) >= _CACHED_REPLIES_MAX:
            self._lines = lines
            self._encoded_replies = {}
        path = data.split(b" ", 2)[1].decode()
        cache_key = (method, name, dispatcher.admission.is_at_fixed_limit, has_json_errors(path))
        if cache_key not in self._encoded_replies:
            reply = dispatcher.http_admission.rejection_reply(method, name)
            reply = format_error_for_path(reply, method, path)
            self._encoded_replies[cache_key] = b"".join(encode_reply(method, reply, lines))
        return self._encoded_replies[cache_key]

    def _workload_of(self, data: bytes, client: ClientSource) -> WorkloadName | None:
        """Classify each request separately, because a proxy's connection has several workloads."""
        if (
            len(data) >= SEPARATE_WORKLOAD_BYTES_MIN
            or (path := _KEY_PATH.match(data, 0, HEAD_BYTES_MAX)) is None
        ):
            return None
        user = ""
        if self._dispatcher.has_logins and (login := _AUTHORIZATION.match(data, 0, HEAD_BYTES_MAX)):
            client.credentials = credentials_in({"Authorization": login[1].decode()})
            user = client.verified_user()
            client.credentials = None
        name = (SMALL, path[1] or DEFAULT_BUCKET_TYPE, path[2], user)
        # Otherwise, an overload that is spread over many buckets would defeat the cache of replies.
        return self._dispatcher.gate.scheduler.tracked_name(name)
