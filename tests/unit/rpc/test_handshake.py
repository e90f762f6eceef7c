import contextlib
from dataclasses import replace
from types import SimpleNamespace

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN, STOP_ALL_NODES, ReleaseInfo
from dynamo.core.cluster.lineage import ID_BYTES, ORIGINALS_MAX, LineagePoint, without_start_number
from dynamo.core.cluster.membership import MemberRecord, MemberState
from dynamo.core.cluster.peer_admission import (
    NAMES_MAX,
    MembershipStatement,
    encode_node_id_set,
    summarize_removals,
)
from dynamo.core.ids import Address, NodeId
from dynamo.errors import HandshakeRefused, ProtocolError
from dynamo.rpc.handshake import (
    HELLO_BYTES_MAX,
    HelloVerdict,
    PeerProcess,
    check_answer,
    encode_hello,
    encode_refusal,
    judge_hello,
    listener_named_in,
)
from dynamo.rpc.messages.base import PROTOCOL_VERSION
from dynamo.tls.names import node_uri
from tests.unit.rpc.harness import EMPTY_NODE, N1, N2, N3, RELEASE, OpenGate, identity, welcome_of

ME = identity(N2)
FIRST_N1 = PeerProcess(b"the diskfirst___", "n1:9098", RELEASE, EMPTY_NODE)


def test_a_node_of_the_cluster_is_accepted() -> None:
    assert judge_hello(ME, encode_hello(identity(N1), N2)[4:]) == HelloVerdict(
        N1, "", process=FIRST_N1, statement=EMPTY_NODE
    )
    assert check_answer(identity(N1), welcome_of(ME)[4:], N2) == PeerProcess(
        b"the diskfirst___", "n2:9098", RELEASE, EMPTY_NODE
    )


def running(node, *, can, at, born_ms):
    statement = MembershipStatement(born_ms=born_ms, level=at)
    return replace(
        identity(node), gate=OpenGate(statement), program=lambda: ReleaseInfo("any", can, at)
    )


@pytest.mark.parametrize("born_ms", [7, None], ids=["member", "empty node"])
@pytest.mark.parametrize(
    "old",
    [
        replace(identity(N1), gate=OpenGate(None), program=ReleaseInfo),
        running(N1, can=LEVEL_MIN - 1, at=LEVEL_MIN - 1, born_ms=7),
        running(N1, can=LEVEL_MIN - 1, at=1, born_ms=None),
        running(N1, can=LEVEL_MIN, at=LEVEL_MIN - 1, born_ms=7),
    ],
    ids=["first release", "older release", "empty older release", "previous release, low level"],
)
def test_peer_below_lowest_level_is_refused_with_the_remedy(old, born_ms):
    new = running(N2, can=LEVEL_MAX, at=LEVEL_MIN, born_ms=born_ms)
    verdict = judge_hello(new, encode_hello(old, N2)[4:])
    assert verdict.incompatible
    assert STOP_ALL_NODES in verdict.refusal
    with pytest.raises(HandshakeRefused, match=STOP_ALL_NODES) as refused:
        check_answer(new, welcome_of(old)[4:], N1)
    assert refused.value.incompatible


def test_empty_node_of_previous_release_is_accepted():
    new = running(N2, can=LEVEL_MAX, at=LEVEL_MIN, born_ms=7)
    empty = running(N1, can=LEVEL_MIN, at=1, born_ms=None)
    assert not judge_hello(new, encode_hello(empty, N2)[4:]).refusal
    check_answer(new, welcome_of(empty)[4:], N1)
    assert check_answer(empty, welcome_of(new)[4:], N2).program.at == LEVEL_MIN


@pytest.mark.parametrize(("at", "announced"), [(LEVEL_MIN, 1), (LEVEL_MAX, LEVEL_MAX)])
def test_hello_announces_no_level_that_an_older_member_would_adopt(at, announced):
    hello = encode_hello(running(N1, can=LEVEL_MAX, at=at, born_ms=7), N2)
    assert msgpack.unpackb(hello[4:])[-1]["at"] == announced


@pytest.mark.parametrize(
    ("body", "incompatible"),
    [
        (encode_hello(identity(N1, cluster="films"), N2)[4:], True),
        (encode_hello(identity(N1, fingerprint="partitions=64"), N2)[4:], True),
        (encode_hello(identity(N1), N3)[4:], False),
    ],
)
def test_both_sides_get_the_same_reason_for_a_refusal(body, incompatible) -> None:
    judgement = judge_hello(ME, body)
    assert judgement == HelloVerdict(N1, judgement.refusal, incompatible)
    assert "n1" in judgement.refusal
    assert "n2" in judgement.refusal
    with pytest.raises(HandshakeRefused) as refused:
        check_answer(
            identity(N1), encode_refusal(judgement.refusal, incompatible=incompatible)[4:], N2
        )
    assert str(refused.value) == judgement.refusal
    assert refused.value.definite
    assert refused.value.incompatible == incompatible


@pytest.mark.parametrize(
    "rest", [[], [{1: [b"x"]}, msgpack.ExtType(3, b"later")], [b"", 5, None, "", "", "", ""]]
)
def test_other_version_is_refused_regardless_of_payload(rest: list[object]) -> None:
    judgement = judge_hello(ME, msgpack.packb([9, *rest]))
    assert judgement.refusal
    assert judgement.node is None
    assert judgement.incompatible


def test_bucket_type_mismatch_names_settings_without_hashes() -> None:
    settings = "partitions=256 hash=h"
    plain = identity(N1, fingerprint=settings)
    typed = identity(N2, fingerprint=f"{settings} bucket_types=12345678")
    for refusal in (
        judge_hello(typed, encode_hello(plain, N2)[4:]).refusal,
        judge_hello(plain, encode_hello(typed, N1)[4:]).refusal,
    ):
        assert "bucket_types, bucket_defaults and type_defaults" in refusal
        assert "dynamo bucket-type update" in refusal
        assert "12345678" not in refusal
    other = identity(N1, fingerprint="partitions=8 hash=h bucket_types=87654321")
    assert "partitions=8" in judge_hello(typed, encode_hello(other, N2)[4:]).refusal


def test_extra_trailing_fields_are_accepted() -> None:
    longer = [*msgpack.unpackb(encode_hello(identity(N1), N2)[4:]), {"zone": "a"}]
    assert judge_hello(ME, msgpack.packb(longer)) == HelloVerdict(
        N1, "", process=FIRST_N1, statement=EMPTY_NODE
    )
    answer = [*msgpack.unpackb(welcome_of(ME)[4:]), {"more": 1}]
    assert check_answer(identity(N1), msgpack.packb(answer), N2) == PeerProcess(
        b"the diskfirst___", "n2:9098", RELEASE, EMPTY_NODE
    )


def test_refusal_reason_from_later_version_is_kept() -> None:
    with pytest.raises(HandshakeRefused) as refused:
        check_answer(identity(N1), msgpack.packb([9, False, "too old for me", 1, 2]), N2)
    assert str(refused.value) == "too old for me"


def test_a_welcome_from_another_version_or_node_is_refused() -> None:
    with pytest.raises(HandshakeRefused):
        check_answer(identity(N1), msgpack.packb([9, True, "n2"]), N2)
    with pytest.raises(HandshakeRefused):
        check_answer(identity(N1), welcome_of(identity(N3))[4:], N2)


def test_peer_text_is_truncated_to_one_line() -> None:
    loud = "a\nb" * 1000
    assert (
        len(
            encode_refusal(
                judge_hello(ME, encode_hello(identity(N1, cluster=loud), N2)[4:]).refusal
            )
        )
        < 400
    )
    assert "\n" not in judge_hello(ME, encode_hello(identity(N1, cluster=loud), N2)[4:]).refusal
    for reason in ("x" * 4000, loud):
        with pytest.raises(HandshakeRefused) as refused:
            check_answer(identity(N1), encode_refusal(reason)[4:], N2)
        assert len(str(refused.value)) <= 500
        assert "\n" not in str(refused.value)


def test_duplicate_node_refusal_includes_address_of_other_process() -> None:
    with pytest.raises(HandshakeRefused) as refused:
        check_answer(
            identity(N1), encode_refusal("n1 runs already", name_taken_at="10.0.0.1:9098")[4:], N2
        )
    assert refused.value.name_taken_at == "10.0.0.1:9098"
    assert not refused.value.incompatible
    for other in ([PROTOCOL_VERSION, False, "no"], [PROTOCOL_VERSION, False, "no", False, 5]):
        with pytest.raises(HandshakeRefused) as refused:
            check_answer(identity(N1), msgpack.packb(other), N2)
        assert refused.value.name_taken_at == ""


def record(node: NodeId, start: bytes, host: str = "") -> dict[NodeId, MemberRecord]:
    """The record that another node has of `node`."""
    address = Address(host or node, 9098)
    one = MemberRecord(
        node_id=node,
        incarnation=1,
        state=MemberState.MEMBER,
        rpc=address,
        http=address,
        weight=1,
        zone="",
        tokens=(),
        start=start,
    )
    return {node: one}


def test_node_started_from_outdated_copy_detects_it_in_handshake() -> None:
    copy = identity(N1, start=b"1st copy")
    later = b"the disklater___"
    for answer in (welcome_of(ME, later), encode_refusal("n1 runs already", last_start=later)):
        with pytest.raises(HandshakeRefused) as refused:
            check_answer(copy, answer[4:], N2)
        assert refused.value.outdated
    with pytest.raises(HandshakeRefused) as refused:
        check_answer(copy, welcome_of(ME, without_start_number(later))[4:], N2)
    assert not refused.value.outdated, "the other is a copy"
    for harmless in (copy.lineage.last_start, b"old disklater___", b""):
        check_answer(copy, welcome_of(ME, harmless)[4:], N2)


def test_outdated_listener_refuses_dialler_that_knows_a_later_start() -> None:
    dialler = identity(N1, known=record(N2, b"the disklater___"))
    assert judge_hello(ME, encode_hello(dialler, N2)[4:]).refusal
    dialler = identity(N1, known=record(N2, ME.lineage.last_start))
    assert not judge_hello(ME, encode_hello(dialler, N2)[4:]).refusal


@pytest.mark.parametrize(("host", "in_place"), [("elsewhere", False), ("n1", True)])
def test_a_detached_copy_and_the_original_refuse_each_other(host: str, *, in_place: bool) -> None:
    """At the address of an original node, a copy is a mistake and must stop."""
    known = record(N1, b"originalsomehow_", host)
    copy, original = identity(N1, originals=(b"original",)), identity(N2, known=known)
    judgement = judge_hello(original, encode_hello(copy, N2)[4:])
    assert judgement.refusal
    assert judgement.incompatible == in_place
    assert judge_hello(copy, encode_hello(identity(N2, known=known), N1)[4:]).refusal


def test_dialling_own_node_id_is_refused() -> None:
    other = identity(N1, start=b"another_")
    assert judge_hello(identity(N1), encode_hello(other, N1)[4:]).name_taken_at == "n1:9098"


def test_longest_hello_fits_size_limit() -> None:
    name = NodeId("n" * 64)
    originals = (bytes(ID_BYTES),) * ORIGINALS_MAX
    me = identity(name, cluster="c" * 64, fingerprint="f" * 200, originals=originals)
    assert len(encode_hello(me, name)) < HELLO_BYTES_MAX / 4
    many, most = encode_node_id_set(map(str, range(2 * NAMES_MAX))), 2**63
    standing = MembershipStatement(
        **dict.fromkeys(["born_ms", "epoch", "side_size"], most),
        **dict.fromkeys(["disk", "your_disk"], bytes(16)),
        removed=many,
        reached=many,
        side_lowest=name,
        your_marks=(LineagePoint(bytes(16), most),) * 2,
        you_are_removed=True,
    )
    longest = encode_hello(
        replace(me, gate=SimpleNamespace(membership_statement=lambda _: standing)), name
    )
    assert len(longest) < HELLO_BYTES_MAX - 512
    summary = summarize_removals([*map(str, range(2 * NAMES_MAX))])
    assert len(longest) + len(msgpack.packb({"removal_summary": summary})) < HELLO_BYTES_MAX


@pytest.mark.parametrize(
    "parts",
    [
        [],
        [True, "books", "f", "n1", "n2"],
        ["1", "books", "f", "n1", "n2"],
        [PROTOCOL_VERSION],
        [PROTOCOL_VERSION, "books", "f", "n1", "n2", b"s", "h:1"],
        [PROTOCOL_VERSION, "books", 5, "n1", "n2", b"s", "h:1", [], b""],
        [PROTOCOL_VERSION, "books", "f", "no node", "n2", b"s", "h:1", [], b""],
        [PROTOCOL_VERSION, "books", "f", "n1", "", b"s", "h:1", [], b""],
        [PROTOCOL_VERSION, "books", "f", "n1", "n2", "s", "h:1", [], b""],
        [PROTOCOL_VERSION, "books", "f", "n1", "n2", b"s", "h:1", [], b"", {"standing": b"\x01"}],
        {"version": 1},
        5,
    ],
)
def test_malformed_hello_raises_protocol_error(parts: object) -> None:
    with pytest.raises(ProtocolError):
        judge_hello(ME, msgpack.packb(parts))


@pytest.mark.parametrize(
    "parts",
    [[], [1, 1, "n2"], [1, True], [1, True, b"n2"], [PROTOCOL_VERSION, True, "n2"], "n2"],
)
def test_malformed_welcome_raises_protocol_error(parts: object) -> None:
    with pytest.raises(ProtocolError):
        check_answer(identity(N1), msgpack.packb(parts), N2)


@given(st.binary(max_size=80))
def test_arbitrary_bytes_are_refused_or_raise_protocol_error(body: bytes) -> None:
    for prefix in (b"", msgpack.packb([PROTOCOL_VERSION])[:-1] + b"\x01", b"\x95\x02\xa5books"):
        with contextlib.suppress(ProtocolError):
            assert judge_hello(ME, prefix + body).refusal
        with contextlib.suppress(ProtocolError, HandshakeRefused):
            check_answer(identity(N1), prefix + body, N2)


def test_certificate_refusal_identifies_the_listener() -> None:
    refusal = identity(N1).certificate_refusal("wanted", node_uri("c" * 64, "n" * 64))
    assert listener_named_in(refusal) == "n" * 64
    assert listener_named_in("connection refused") is None


def member_of(born_ms, node=N1, **options):
    gate = OpenGate(MembershipStatement(born_ms=born_ms, level=LEVEL_MIN))
    return replace(identity(node, **options), gate=gate)


@pytest.mark.parametrize(
    ("listeners_cluster", "diallers_cluster", "directory", "is_duplicate"),
    [
        (1, 1, b"the disk", True),
        (1, 1, b"new disk", True),
        (None, None, b"the disk", True),
        (1, 2, b"the disk", False),
        (1, 2, b"new disk", False),
        (None, 1, b"new disk", False),
        (1, None, b"new disk", False),
        (None, None, b"new disk", False),
    ],
)
def test_same_node_id_is_a_duplicate_only_within_one_cluster(
    listeners_cluster, diallers_cluster, directory, is_duplicate
):
    dialler = member_of(diallers_cluster)
    verdict = judge_hello(
        member_of(listeners_cluster, directory=directory), encode_hello(dialler, N1)[4:]
    )
    assert (bool(verdict.name_taken_at), verdict.incompatible) == (is_duplicate, False)
    answer = encode_refusal(
        verdict.refusal, name_taken_at=verdict.name_taken_at, last_start=directory + b"first___"
    )
    with pytest.raises(HandshakeRefused) as refused:
        check_answer(dialler, answer[4:], N1)
    assert bool(refused.value.name_taken_at) == is_duplicate


@pytest.mark.parametrize(("directory", "taken_at"), [(b"the disk", "n1:1"), (b"new disk", "")])
def test_namesake_of_an_earlier_release_is_a_duplicate_only_on_the_same_disk(directory, taken_at):
    answer = [PROTOCOL_VERSION, False, "running", False, "n1:1", directory + b"first___", {}]
    with pytest.raises(HandshakeRefused) as refused:
        check_answer(member_of(1), msgpack.packb(answer), N1)
    assert refused.value.name_taken_at == taken_at


@pytest.mark.parametrize(
    ("listeners_cluster", "diallers_cluster", "is_final"),
    [(1, 1, True), (1, None, True), (None, None, True), (1, 2, False), (None, 1, False)],
)
def test_settings_of_an_unrelated_node_do_not_stop_the_dialler(
    listeners_cluster, diallers_cluster, is_final
):
    hello = encode_hello(member_of(diallers_cluster, fingerprint="partitions=8"), N2)
    assert judge_hello(member_of(listeners_cluster, N2), hello[4:]).incompatible == is_final
