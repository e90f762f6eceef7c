"""Contents, size limits and validation of session tokens."""

import contextlib
import random

import pytest

from dynamo.core.encoding.session_tokens import KEYS_MAX, SessionEntry, SessionState
from dynamo.core.ids import Actor
from dynamo.core.versioning.siblings import EMPTY, ShortContext
from dynamo.errors import BadRequest

ACTORS = [Actor(b"actor%03d" % number) for number in range(100)]
A, B = ACTORS[:2]


def written_by(*actors, replacing=False):
    state = EMPTY
    for actor in actors:
        state = state.write(actor, b"v", state.version_vector() if replacing else {}, 0)
    return state.clock()


def session_of(clock, primaries, keys=(b"k",)):
    session = SessionState()
    for key in keys:
        session.record_write(key, clock, primaries)
    return SessionState.from_token(session.to_token())


@pytest.mark.parametrize("actors", [1, 4, 99])
def test_a_token_keeps_the_last_16_keys_within_2000_characters(actors):
    keys = [b"%d" % number for number in range(40)]
    session = session_of(written_by(*ACTORS[:actors], replacing=True), 2, keys)
    assert [key for key in keys if session.entry(key)] == keys[-KEYS_MAX:]
    assert len(session.to_token()) <= 2000
    assert isinstance(session.entry(keys[-1]).context, ShortContext) is (actors == 99)


def test_key_with_many_siblings_evicts_older_keys():
    session = session_of(written_by(*ACTORS), 2, [b"old", b"new"])
    assert (session.entry(b"old"), len(session.entry(b"new").context)) == (None, 100)


def test_concurrent_write_is_merged_into_session_entry():
    session = session_of(written_by(A), 1)
    session.record_write(b"k", written_by(B), 2)
    assert session.entry(b"k") == SessionEntry({A: 1, B: 1}, 1)


def test_read_never_lowers_session_entry_and_drops_it_if_key_is_missing():
    session = session_of(written_by(A), 2)
    session.record_read(b"k", written_by(A), 0)
    assert session.entry(b"k") == SessionEntry({A: 1}, 2)
    session.record_read(b"k", written_by(), 2)
    assert session.entry(b"k") is None


def test_tokens_of_parallel_requests_are_merged():
    tokens = [session_of(written_by(actor), 2).to_token() for actor in (A, B)]
    assert SessionState.from_token(f"{tokens[0]}, new,{tokens[1]}").entry(b"k") == SessionEntry(
        {A: 1, B: 1}, 2
    )


def test_invalid_token_raises_bad_request():
    token, rng = session_of(written_by(A, B), 2, [b"k", b"l"]).to_token(), random.Random(1)
    for wrong in ["ä", "new,", token + "AAAA", *(token[:end] for end in range(len(token)))]:
        with pytest.raises(BadRequest):
            SessionState.from_token(wrong)
    for at in range(len(token)):
        with contextlib.suppress(BadRequest):
            SessionState.from_token(
                token[:at] + chr(rng.randrange(256)) + token[at + 1 :]
            ).to_token()


def test_merged_token_size_is_limited():
    actors = [Actor(number.to_bytes(8)) for number in range(1100)]
    tokens = [session_of(written_by(*actors[at::11]), 2).to_token() for at in range(11)]
    with pytest.raises(BadRequest, match="1024"):
        SessionState.from_token(",".join(tokens))
