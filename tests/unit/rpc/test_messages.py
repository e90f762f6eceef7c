from pathlib import Path

import msgpack
import msgspec
import pytest

from dynamo.errors import ProtocolError
from dynamo.rpc.frames import FrameEncoder, parse_reply, parse_request
from dynamo.rpc.messages.base import (
    LIST_LEN_MAX,
    REPLIES,
    REQUESTS,
    Done,
    EpochCheck,
    Precondition,
    Request,
    request,
)
from dynamo.rpc.messages.replicas import ReplicaPut

MESSAGES = {**REQUESTS, **REPLIES}
_LINES = Path(__file__).with_name("level-1-messages.txt").read_text().splitlines()[1:]
LEVEL_1 = {int(number): rest for number, *rest in map(str.split, _LINES)}


def parsed(number, fields):
    if number in REQUESTS:
        return parse_request(msgpack.packb([1, number, 1000, 0, fields]))[3]
    return parse_reply(msgpack.packb([1, number, fields]))[1]


def test_message_encoding_at_feature_level_1_is_stable():
    encoder = FrameEncoder(2**20)
    for number, (name, names, sample) in LEVEL_1.items():
        message = parsed(number, msgpack.unpackb(bytes.fromhex(sample)))
        assert type(message).__name__ == name
        fields = message.__struct_fields__
        added = message.added if number in REQUESTS else 0
        assert (",".join(fields[: len(fields) - added]) or "-") == names
        sent = (
            encoder.encode_request(1, message, 1, 0, is_level_1=True)
            if number in REQUESTS
            else encoder.encode_reply(1, message)
        )
        assert sent.hex().endswith(sample), name


def test_newer_requests_declare_their_feature_level():
    assert {number for number, cls in REQUESTS.items() if cls.level == 1} <= LEVEL_1.keys()


def test_wrong_field_type_is_rejected():
    others = [7, True, "x", b"x", 1.5, None, [[]], {}]
    for number, (_, _, sample) in LEVEL_1.items():
        fields = msgpack.unpackb(bytes.fromhex(sample))
        for position, field in enumerate(fields):
            for wrong in others:
                if type(wrong) is not type(field) or wrong == [[]]:
                    with pytest.raises(ProtocolError):
                        parsed(number, [*fields[:position], wrong, *fields[position + 1 :]])


def test_every_list_has_a_limit():
    for cls in MESSAGES.values():
        for field in msgspec.inspect.type_info(cls).fields:
            if isinstance(field.type, msgspec.inspect.ListType):
                assert field.type.max_length <= LIST_LEN_MAX, (cls, field.name)


def test_unknown_field_is_skipped_and_missing_field_gets_default():
    assert parsed(2, [b"k", b"s", "", 3, b"", {"later": 1}]) == ReplicaPut(b"k", b"s", "", 3)
    assert parsed(2, [b"k", b"s", ""]) == ReplicaPut(b"k", b"s", "", 0)


def test_requests_have_fields_required_by_their_epoch_check():
    needed = {EpochCheck.KEY: "key", EpochCheck.KEYS: "keys", EpochCheck.PARTITION: "partition"}
    for cls in REQUESTS.values():
        assert cls.fence not in needed or needed[cls.fence] in cls.__struct_fields__


def test_request_with_epoch_field_must_declare_epoch_check():
    class Careless(Request[Done]):
        epoch: int

    with pytest.raises(TypeError, match="fence"):
        request(63, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)(Careless)


def test_request_with_states_precondition_must_have_key_field() -> None:
    class Keyless(Request[Done]):
        name: bytes

    with pytest.raises(TypeError, match="key"):
        request(63, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.STATES)(Keyless)


def test_duplicate_message_number_is_rejected():
    class Second(Request[Done]):
        pass

    with pytest.raises(TypeError, match="ReplicaPut"):
        request(2, fence=EpochCheck.NONE, is_write=False, awaits=Precondition.NOTHING)(Second)
