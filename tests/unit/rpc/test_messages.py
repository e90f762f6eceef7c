from pathlib import Path
from typing import get_args

import msgpack
import msgspec
import pytest

import dynamo.installed  # noqa: F401 - declares the messages of the features
from dynamo.core.cluster.levels import LEVEL_MIN
from dynamo.errors import ProtocolError
from dynamo.rpc.frames import FrameDecoder, FrameEncoder, parse_reply, parse_request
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
_LINES = Path(__file__).with_name("level-14-messages.txt").read_text().splitlines()[1:]
RELEASED = {int(number): rest for number, *rest in map(str.split, _LINES)}


def parsed(number, fields):
    if number in REQUESTS:
        return parse_request(msgpack.packb([1, number, 1000, 0, fields]))[3]
    return parse_reply(msgpack.packb([1, number, fields]))[1]


@pytest.mark.parametrize("number", RELEASED)
def test_released_message_keeps_its_number_and_field_positions(number):
    name, names, sample = RELEASED[number]
    fields = msgpack.unpackb(bytes.fromhex(sample))
    message = parsed(number, fields)
    assert type(message).__name__ == name
    assert (",".join(message.__struct_fields__[: len(fields)]) or "-") == names
    times_ms = (1, 0) if number in REQUESTS else ()
    frame = FrameEncoder(2**20).encode(1, message, *times_ms)
    [body] = FrameDecoder(2**20).feed(frame)
    assert msgpack.unpackb(body)[-1][: len(fields)] == fields


def test_only_requests_of_the_previous_release_are_sent_at_its_feature_level():
    sent = {number for number, cls in REQUESTS.items() if cls.level <= LEVEL_MIN}
    assert sent == RELEASED.keys() & REQUESTS.keys()


def test_wrong_field_type_is_rejected():
    others = [7, True, "x", b"x", 1.5, None, [{}], {}]
    for number, (_, _, sample) in RELEASED.items():
        fields = msgpack.unpackb(bytes.fromhex(sample))
        declared = msgspec.structs.fields(MESSAGES[number])
        for position, field in enumerate(fields):
            is_nullable = type(None) in get_args(declared[position].type)
            for wrong in others:
                if wrong is None and is_nullable:
                    continue
                if type(wrong) is not type(field) or wrong == [{}]:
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
