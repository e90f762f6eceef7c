"""The status, text and headers of error responses."""

import pytest

from dynamo.errors import (
    BadRequest,
    CodecError,
    CommitFailed,
    DeadlineExceeded,
    OutcomeUnknown,
    Overloaded,
    QuorumError,
)
from dynamo.http.failures import reply_for_error


def in_doubt(error):
    error.definite = False
    return error


@pytest.mark.parametrize(
    ("error", "status", "acks", "definite"),
    [
        (QuorumError("PW", needed=2, got=1, definite=True), 503, 0, "true"),
        (QuorumError("PW", needed=3, got=1, definite=False, acks=2), 503, 2, "false"),
        (DeadlineExceeded(acks=1), 503, 1, "false"),
        (Overloaded("too much waits"), 503, 0, "true"),
        (OutcomeUnknown("n2 was lost"), 503, 0, "false"),
        (in_doubt(BadRequest("too many siblings")), 503, 0, "false"),
        (CodecError("no value"), 503, 0, "true"),
        (CommitFailed("disk full"), 500, 0, "false"),
    ],
)
def test_write_error_headers_report_acks_and_whether_failure_is_definite(
    error, status, acks, definite
):
    reply = reply_for_error(error, "PUT")
    assert reply.status == status
    assert str(error) in reply.body.decode()
    assert f"X-Dynamo-Acks: {acks}\r\nX-Dynamo-Definite: {definite}\r\n" in reply.head
    read = reply_for_error(error, "GET")
    assert read.status == status
    assert "X-Dynamo-" not in read.head
    for head in (read.head, reply.head):
        assert ("Retry-After: 1\r\n" in head) == (status == 503)


def test_bad_request_error_returns_400():
    reply = reply_for_error(BadRequest("the key has 100 siblings"), "PUT")
    assert (reply.status, reply.body) == (400, b"the key has 100 siblings\n")


@pytest.mark.parametrize(
    ("what", "method", "media_type"),
    [("PW", "DELETE", "text/html"), ("W", "DELETE", "text/plain"), ("PW", "PUT", "text/plain")],
)
def test_quorum_error_content_type_matches_riak(what, method, media_type):
    reply = reply_for_error(QuorumError(what, needed=3, got=2, definite=True), method)
    assert reply.head.startswith(f"Content-Type: {media_type}\r\n")


def test_reason_follows_riak_error_text():
    error = QuorumError("W", needed=2, got=1, definite=True)
    error.reason = "n1 has no room"
    reply = reply_for_error(error, "PUT")
    assert reply.status == 503
    assert reply.body.splitlines() == [str(error).encode(), error.reason.encode()]
