import contextlib
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import N_MAX
from dynamo.core.receipts import (
    REASON_CHARS_MAX,
    RECEIPT_CHARS_MAX,
    AwaitedHint,
    Forward,
    ForwardOutcome,
    HintWaitOutcome,
    Outcome,
    QuorumTrace,
    Receipt,
    ReplicaAnswer,
    decode_receipt,
    encode_receipt,
    version_tag,
)
from dynamo.errors import CodecError

N1, N2, N4 = NodeId("n1"), NodeId("n2"), NodeId("n4")

NODES = st.from_regex(r"[a-z0-9][a-z0-9._-]{0,8}", fullmatch=True).map(NodeId)
TIMES = st.none() | st.floats(0, 1e6).map(lambda ms: round(ms, 3))
AWAITED_HINTS = st.builds(
    AwaitedHint, holder=NODES, outcome=st.sampled_from(HintWaitOutcome), waited_ms=st.floats(0, 1e3)
)
ANSWERS = st.builds(
    ReplicaAnswer,
    node=NODES,
    outcome=st.sampled_from(Outcome),
    stands_in_for=st.none() | NODES,
    version=st.sampled_from(["", "00ff00ff00ff"]),
    reason=st.text(max_size=20),
    took_ms=TIMES,
    via=st.none() | NODES,
    is_hedge=st.booleans(),
    is_undelivered=st.booleans(),
    awaited_hints=st.lists(AWAITED_HINTS, max_size=1).map(tuple),
)
LISTS = st.lists(ANSWERS, max_size=4).map(tuple)
ACCOUNTS = st.builds(
    QuorumTrace,
    coordinator=NODES,
    version=st.sampled_from(["", "00ff00ff00ff"]),
    met_ms=TIMES,
    took_ms=TIMES,
    replicas=LISTS,
    repairs=LISTS,
    hints=LISTS,
    forwarded_by=st.none() | NODES,
    hop_ms=TIMES,
    began_ms=TIMES,
    lost_ms=TIMES,
    needed=st.none() | st.integers(1, 5),
    primaries=st.tuples(NODES, NODES),
    skipped=st.tuples(NODES),
    fetches=st.tuples(ANSWERS),
    relays=st.tuples(ANSWERS),
)
FORWARDS = st.builds(
    Forward,
    sender=NODES,
    node=NODES,
    outcome=st.sampled_from(ForwardOutcome),
    reason=st.text(max_size=20),
    asked_ms=st.floats(0, 1e6),
    took_ms=TIMES,
)
RECEIPTS = st.builds(
    Receipt,
    read=st.none() | ACCOUNTS,
    write=st.none() | ACCOUNTS,
    forwards=st.lists(FORWARDS, max_size=2).map(tuple),
    earlier_reads=st.lists(ACCOUNTS, max_size=1).map(tuple),
    earlier_writes=st.lists(ACCOUNTS, max_size=1).map(tuple),
)


@given(RECEIPTS)
def test_request_trace_round_trips(receipt: Receipt) -> None:
    text = encode_receipt(receipt)
    assert decode_receipt(text) == receipt
    assert text.isascii()
    assert text.isprintable()


def test_request_trace_lists_outcome_of_each_replica() -> None:
    account = QuorumTrace(
        coordinator=N1,
        version="00ff00ff00ff",
        met_ms=1.5,
        took_ms=2.0,
        replicas=(
            ReplicaAnswer(node=N1, outcome=Outcome.STORED, took_ms=1.0),
            ReplicaAnswer(
                node=N4, outcome=Outcome.FAILED, stands_in_for=N2, reason="no room", took_ms=1.5
            ),
        ),
    )
    assert account.acks == 1
    assert json.loads(encode_receipt(Receipt(write=account))) == {
        "write": {
            "coordinator": "n1",
            "version": "00ff00ff00ff",
            "met_ms": 1.5,
            "took_ms": 2.0,
            "replicas": [
                {"node": "n1", "answer": "stored", "ms": 1.0},
                {
                    "node": "n4",
                    "stands_in_for": "n2",
                    "answer": "failed",
                    "reason": "no room",
                    "ms": 1.5,
                },
            ],
        }
    }


def test_reason_may_contain_undecodable_bytes() -> None:
    forward = Forward(sender=N1, node=N2, outcome=ForwardOutcome.FAILED, reason="key \udcff")
    receipt = Receipt(forwards=(forward,))
    assert decode_receipt(encode_receipt(receipt)) == receipt


def test_equal_versions_have_equal_tags() -> None:
    assert version_tag(b"clock") == version_tag(bytes(bytearray(b"clock")))
    assert version_tag(b"clock") != version_tag(b"klock")
    assert len(version_tag(b"clock")) == 12
    assert version_tag(b"") == ""


@pytest.mark.parametrize(
    "text",
    [
        "",
        "[]",
        "null",
        '{"read": 7}',
        '{"read": {}}',
        '{"read": {"coordinator": "N 1"}}',
        '{"read": {"coordinator": "n1\\n"}}',
        '{"stragglers": [' + ", ".join(['"n1"'] * 257) + "]}",
        '{"read": {"coordinator": "n1", "met_ms": true}}',
        '{"read": {"coordinator": "n1", "met_ms": NaN}}',
        '{"read": {"coordinator": "n1", "met_ms": 1e999}}',
        '{"read": {"coordinator": "n1", "took_ms": -1}}',
        '{"read": {"coordinator": "n1", "took_ms": 1' + "0" * 400 + "}}",
        '{"read": {"coordinator": "n1", "version": "' + "x" * 17 + '"}}',
        '{"read": {"coordinator": "n1", "replicas": {}}}',
        '{"read": {"coordinator": "n1", "replicas": [7]}}',
        '{"read": {"coordinator": "n1", "replicas": [{"node": "n1", "answer": "maybe"}]}}',
        '{"write": {"coordinator": "n1", "hints": [{"answer": "stored"}]}}',
        '{"write": {"coordinator": "n1", "replicas": [' + ", ".join(["{}"] * 257) + "]}}",
        "[" * 20_000,
        " " * (RECEIPT_CHARS_MAX + 1),
    ],
)
def test_malformed_request_trace_is_rejected(text: str) -> None:
    with pytest.raises(CodecError):
        decode_receipt(text)


_JSON = st.recursive(
    st.none() | st.booleans() | st.floats() | st.integers() | st.sampled_from(["n1", "found", "x"]),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(
            st.sampled_from(["read", "write", "coordinator", "replicas", "node", "answer", "ms"]),
            inner,
        )
    ),
)


@given(_JSON)
def test_arbitrary_json_raises_only_codec_error(document: object) -> None:
    with contextlib.suppress(CodecError):
        decode_receipt(json.dumps(document))


def retried_receipt(n_val: int) -> Receipt:
    """The trace of a conditional write that succeeded on its third attempt, with long names."""
    nodes = tuple(NodeId(f"dynamo-{number}.dynamo.production.svc") for number in range(n_val))

    def attempt(outcome: Outcome, reason: str = "") -> QuorumTrace:
        replicas = tuple(
            ReplicaAnswer(node=node, outcome=outcome, reason=reason, asked_ms=0.125, took_ms=12.375)
            for node in nodes
        )
        return QuorumTrace(coordinator=nodes[0], primaries=nodes, needed=2, replicas=replicas)

    failed = attempt(Outcome.FAILED, "x" * REASON_CHARS_MAX)
    return Receipt(
        read=attempt(Outcome.FOUND),
        write=attempt(Outcome.STORED),
        forwards=(Forward(sender=N1, node=nodes[0], outcome=ForwardOutcome.DONE),),
        earlier_reads=(failed, failed),
        earlier_writes=(failed, failed),
    )


@pytest.mark.parametrize("n_val", [3, 7, 20, 35])
def test_trace_of_retried_request_fits_in_default_header_limit(n_val: int) -> None:
    receipt = retried_receipt(n_val)
    text = encode_receipt(receipt)
    assert len(f"X-Dynamo-Replicas: {text}\r\n") <= 8190  # aiohttp's default
    decoded = decode_receipt(text)
    assert decoded.is_abridged == (decoded != receipt) == (n_val > 3)
    assert decoded.read
    assert receipt.read
    assert decoded.read.replicas == receipt.read.replicas
    assert decoded.write
    assert decoded.write.acks == n_val
    assert encode_receipt(decoded) == text


def test_trace_of_retried_request_with_largest_n_val_keeps_every_ack() -> None:
    decoded = decode_receipt(encode_receipt(retried_receipt(N_MAX)))
    assert decoded.write
    assert decoded.write.acks == N_MAX
