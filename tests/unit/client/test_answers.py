"""Parsing of HTTP responses into results and errors."""

import pickle

import pytest

from dynamo.client.answers import (
    HttpAnswer,
    did_key_exist,
    error_of_5xx_answer,
    expect_status,
    parse_get_result,
    parse_json_object,
)
from dynamo.client.errors import (
    BadAnswer,
    Refused,
    RejectedAfterFreeze,
    Unavailable,
    unconfirmed_absence,
)
from dynamo.client.values import Context
from dynamo.core.values import Value
from dynamo.errors import DeadlineExceeded, QuorumError

VCLOCK = {"x-riak-vclock": "AQI="}
CONTEXT = Context(b"\1\2")
TYPED = {"content-type": "text/plain"}


def answer(status: int, body: bytes = b"", **headers: str) -> HttpAnswer:
    lines = {name.replace("_", "-"): text for name, text in headers.items()}
    return HttpAnswer(status=status, headers=lines, body=body)


def value_answer(status: int, body: bytes = b"", content_type: str = "text/plain") -> HttpAnswer:
    return answer(status, body, content_type=content_type, x_riak_vclock="AQI=")


def test_status_200_parses_as_single_value() -> None:
    shown = parse_get_result(value_answer(200, b"hello"), read=True, resolve=None)
    assert shown.value == Value(body=b"hello", content_type="text/plain")
    assert shown.context == CONTEXT


def test_status_204_with_context_parses_as_empty_value() -> None:
    shown = parse_get_result(value_answer(204), read=False, resolve=None)
    assert shown.value == Value(body=b"", content_type="text/plain")


def test_status_300_parses_as_siblings_including_tombstone() -> None:
    body = (
        b"\r\n--x\r\nContent-Type: text/plain\r\n\r\nA"
        b"\r\n--x\r\nContent-Type: application/octet-stream\r\nX-Riak-Deleted: true\r\n\r\n"
        b"\r\n--x--\r\n"
    )
    shown = parse_get_result(
        value_answer(300, body, "multipart/mixed; boundary=x"), read=True, resolve=None
    )
    assert shown.siblings == (
        Value(body=b"A", content_type="text/plain"),
        Value(body=b"", deleted=True),
    )
    assert shown.context == CONTEXT


def test_missing_key_parses_as_empty_result() -> None:
    shown = parse_get_result(
        answer(404, b"not found\n", x_dynamo_error="not-found"), read=True, resolve=None
    )
    assert (shown.siblings, shown.context) == ((), None)


def test_a_deleted_key_has_a_context_but_no_value() -> None:
    gone = answer(
        404, b"not found\n", x_dynamo_error="not-found", x_riak_deleted="true", x_riak_vclock="AQI="
    )
    shown = parse_get_result(gone, read=True, resolve=None)
    assert (shown.siblings, shown.context) == ((), CONTEXT)


def test_unknown_bucket_type_404_raises_refused() -> None:
    with pytest.raises(Refused) as caught:
        parse_get_result(
            answer(404, b"Unknown bucket type: nosuch", x_dynamo_error="unknown-bucket-type"),
            read=True,
            resolve=None,
        )
    assert caught.value.status == 404
    assert caught.value.definite


@pytest.mark.parametrize(
    "nonsense",
    [
        answer(200, b"no context", content_type="text/plain"),
        answer(200, b"no type", x_riak_vclock="AQI="),
        answer(200, b"", content_type="text/plain", x_riak_vclock="?"),
        value_answer(300, b"Siblings:\na\nb\n"),
        value_answer(300, b"\r\n--x\r\n", "multipart/mixed; boundary=x"),
        value_answer(201),
        value_answer(302),
    ],
)
@pytest.mark.parametrize("read", [True, False])
def test_malformed_response_is_definite_only_for_reads(nonsense: HttpAnswer, read: bool) -> None:
    with pytest.raises(BadAnswer) as caught:
        parse_get_result(nonsense, read=read, resolve=None)
    assert caught.value.definite is read


def test_did_key_exist_is_derived_from_status_code() -> None:
    assert did_key_exist(answer(204))
    assert not did_key_exist(answer(404, b"not found\n", x_dynamo_error="not-found"))
    with pytest.raises(Refused):
        did_key_exist(answer(403, b"no"))


def test_status_below_500_is_not_server_error() -> None:
    assert all(
        error_of_5xx_answer(answer(status), read=False) is None for status in (200, 300, 404, 499)
    )


@pytest.mark.parametrize("what", ["R", "PR", "W", "PW", "DW", "node_confirms"])
def test_quorum_error_parses_counts(what: str) -> None:
    body = f"{what}-value unsatisfied: 1/2\nstored by 3 nodes; it may still take effect\n"
    error = error_of_5xx_answer(
        answer(503, body.encode(), x_dynamo_error="quorum-not-met", x_dynamo_acks="3"), read=False
    )
    assert isinstance(error, QuorumError)
    assert (error.what, error.got, error.needed, error.definite) == (what, 1, 2, False)
    assert error.acks == 3


def test_timeout_error_parses_ack_count() -> None:
    body = b"request timed out\nstored by 1 node; it may still take effect\n"
    error = error_of_5xx_answer(
        answer(503, body, x_dynamo_error="timeout", x_dynamo_acks="1"), read=False
    )
    assert isinstance(error, DeadlineExceeded)
    assert (error.acks, error.definite) == (1, False)


def test_other_server_error_keeps_status_and_text() -> None:
    error = error_of_5xx_answer(answer(500, b"Error:\noverload\n", x_dynamo_acks="2"), read=False)
    assert isinstance(error, Unavailable)
    assert (error.status, error.acks, error.definite) == (500, 2, False)
    assert "overload" in str(error)


@pytest.mark.parametrize(
    ("header", "read", "definite"),
    [("true", False, True), ("false", False, False), ("", False, False), ("false", True, True)],
)
@pytest.mark.parametrize(
    ("code", "text"),
    [
        ("quorum-not-met", b"PW-value unsatisfied: 0/2"),
        ("timeout", b"request timed out"),
        ("not-ready", b"starting"),
    ],
)
def test_failed_write_is_definite_only_with_definite_header(
    code: str, text: bytes, header: str, read: bool, definite: bool
) -> None:
    error = error_of_5xx_answer(
        answer(503, text, x_dynamo_error=code, x_dynamo_definite=header), read=read
    )
    assert error is not None
    assert error.definite is definite


def test_invalid_acks_header_is_ignored() -> None:
    error = error_of_5xx_answer(answer(502, b"x", x_dynamo_acks="many"), read=False)
    assert isinstance(error, Unavailable)
    assert error.acks is None


def test_json_must_be_an_object() -> None:
    assert parse_json_object(answer(200, b'{"a":[1]}')) == {"a": [1]}
    for body in (b"", b"<html>", b"[1]", b"\xff"):
        with pytest.raises(BadAnswer):
            parse_json_object(answer(200, body))


def test_unexpected_status_raises_bad_answer() -> None:
    with pytest.raises(BadAnswer):
        expect_status(answer(200), 204, read=False)


def test_overlong_acks_header_is_ignored():
    digits = "9" * 5000
    error = error_of_5xx_answer(answer(503, x_dynamo_acks=digits), read=False)
    assert isinstance(error, Unavailable)
    assert error.acks is None


def test_deeply_nested_json_raises_bad_answer():
    with pytest.raises(BadAnswer):
        parse_json_object(answer(200, b"[" * 10**6))


def test_quorum_error_keeps_reason():
    body = b"W-value unsatisfied: 1/2\nadd nodes\nstored by 1 node; it may still take effect\n"
    error = error_of_5xx_answer(answer(503, body, x_dynamo_error="quorum-not-met"), read=False)
    assert (error.reason, error.__notes__) == ("add nodes", ["add nodes"])


@pytest.mark.parametrize(
    ("code", "reason", "explanation", "message"),
    [
        ("quorum-not-met", "", "w requires 2: retry", "w requires 2 ({}): retry"),
        ("quorum-not-met", "", "", "too few replicas responded ({})"),
        ("out-of-space", "n1 has no disk space", "", "n1 has no disk space ({})"),
    ],
)
def test_quorum_error_begins_with_the_plain_explanation(code, reason, explanation, message):
    riak_text = "W-value unsatisfied: 1/2"
    body = f"{riak_text}\n{reason}".encode()
    failed = answer(503, body, x_dynamo_error=code, x_dynamo_explanation=explanation)
    error = error_of_5xx_answer(failed, read=False)
    assert str(error) == str(pickle.loads(pickle.dumps(error))) == message.format(riak_text)


def test_unconfirmed_absence_begins_with_the_plain_explanation():
    assert str(unconfirmed_absence()).startswith("only stand-ins responded")


@pytest.mark.parametrize(
    ("body", "kind"),
    [(b"this node was frozen for 3 s\n", RejectedAfterFreeze), (b"joining\n", Unavailable)],
)
def test_freeze_is_distinguished_from_other_causes_of_not_ready(body: bytes, kind: type) -> None:
    response = HttpAnswer(status=503, headers={"x-dynamo-error": "not-ready"}, body=body)
    assert type(error_of_5xx_answer(response, read=False)) is kind
