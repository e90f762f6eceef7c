import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.errors import (
    BadRequest,
    CodecError,
    CommitFailed,
    Corrupted,
    DeadlineExceeded,
    DynamoError,
    NotReady,
    Overloaded,
    PeerLost,
    ProtocolError,
    QuorumError,
    RequestError,
    StorageError,
    TimeoutWithCause,
    TooManySiblings,
)
from dynamo.rpc.failures import TEXT_CHARS_MAX, FailureCode, to_error, to_failed
from dynamo.rpc.frames import FrameEncoder, parse_reply
from dynamo.rpc.messages.base import Failed


def across(error: DynamoError) -> DynamoError:
    _, reply = parse_reply(FrameEncoder(2**20).encode(1, to_failed(error))[4:])
    assert isinstance(reply, Failed)
    return to_error(reply)


@pytest.mark.parametrize(
    "cls",
    [
        RequestError,
        BadRequest,
        NotReady,
        Overloaded,
        StorageError,
        CommitFailed,
        Corrupted,
        CodecError,
    ],
)
def test_error_keeps_its_class(cls: type[DynamoError]) -> None:
    for definite in (False, True):
        error = cls("the disk is full")
        error.definite = definite
        arrived = across(error)
        assert type(arrived) is cls
        assert str(arrived) == "the disk is full"
        assert arrived.definite is definite


@pytest.mark.parametrize("definite", [False, True])
def test_quorum_error_keeps_counts(definite: bool) -> None:
    arrived = across(QuorumError("PW", needed=3, got=1, definite=definite, acks=2))
    assert isinstance(arrived, QuorumError)
    assert str(arrived) == "PW-value unsatisfied: 1/3"
    assert (arrived.what, arrived.needed, arrived.got, arrived.definite) == ("PW", 3, 1, definite)
    assert arrived.acks == 2
    assert arrived.reason == ""


def test_quorum_error_keeps_reason() -> None:
    error = QuorumError("R", needed=2, got=1, definite=True)
    error.reason = "n2 lost its disk"
    arrived = across(error)
    assert (str(arrived), arrived.reason) == ("R-value unsatisfied: 1/2", "n2 lost its disk")


@pytest.mark.parametrize("definite", [False, True])
def test_deadline_error_keeps_acks(definite: bool) -> None:
    arrived = across(DeadlineExceeded("too slow", acks=2, definite=definite))
    assert isinstance(arrived, DeadlineExceeded)
    assert (str(arrived), arrived.acks, arrived.definite) == ("too slow", 2, definite)


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (
            TooManySiblings("too many; read the key and write it back with its context"),
            FailureCode.BAD_REQUEST,
        ),
        (TimeoutWithCause("request timed out: the key is locked"), FailureCode.DEADLINE),
        (DeadlineExceeded("request timed out"), FailureCode.DEADLINE),
    ],
)
def test_error_with_shared_code_keeps_its_class(error: DynamoError, code: FailureCode) -> None:
    assert to_failed(error).code == code
    assert type(across(error)) is type(error)


def test_error_keeps_receipt() -> None:
    error = BadRequest("no")
    error.receipt = "{}"
    assert across(error).receipt == "{}"


def test_error_without_code_is_sent_as_base_class() -> None:
    assert type(across(ProtocolError("x"))) is CodecError
    assert type(across(PeerLost("x"))) is RequestError
    assert not across(PeerLost("x")).definite


@given(st.text(alphabet=st.characters(), max_size=20))
def test_surrogates_in_message_are_escaped(text: str) -> None:
    assert str(across(BadRequest(text + "\udcff"))).endswith("\\udcff")


def test_long_message_is_truncated() -> None:
    assert len(str(across(BadRequest("\udcff" * 5000)))) == TEXT_CHARS_MAX


def test_unknown_code_becomes_request_error() -> None:
    failed = Failed(code=99, text="new", what="", needed=0, got=0, definite=True)
    error = to_error(failed)
    assert type(error) is RequestError
    assert str(error) == "new"
    assert error.definite


def test_failure_codes_are_stable() -> None:
    assert [(code.name, code.value) for code in FailureCode] == [
        ("OTHER", 0),
        ("BAD_REQUEST", 1),
        ("NOT_READY", 2),
        ("OVERLOADED", 3),
        ("QUORUM", 4),
        ("DEADLINE", 5),
        ("STORAGE", 6),
        ("COMMIT", 7),
        ("CORRUPTED", 8),
        ("CODEC", 9),
        ("PLACEMENT_PASSED", 10),
        ("PLACEMENT_AHEAD", 11),
        ("NO_ROOM", 12),
        ("HINTS_FULL", 13),
        ("OUT_OF_SPACE", 14),
        ("CHUNKS_MISSING", 15),
        ("OUTRANKED", 16),
        ("ATTEMPT_REJECTED", 17),
        ("KEY_REUSED", 18),
        ("OVERTAKEN", 19),
        ("SCRIPT_NEEDS_KEYS", 20),
    ]
