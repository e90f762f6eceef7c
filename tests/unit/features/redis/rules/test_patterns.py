from fnmatch import fnmatchcase

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.support.work_units import WorkCounter
from dynamo.features.redis.rules.patterns import GlobPattern


def matcher(text):
    return lambda name: GlobPattern(text, WorkCounter()).select([name])


@given(
    st.lists(st.sampled_from([b"a", b"b", b".", b"*", b"?", b"[a-b]", b"[.a]"])), st.text("ab.\n")
)
def test_pattern_matches_like_fnmatch(parts, name):
    pattern = b"".join(parts)
    assert bool(matcher(pattern)(name.encode())) == fnmatchcase(name.encode(), pattern)


@pytest.mark.parametrize(
    ("pattern", "yes", "no"),
    [
        (rb"\*", b"*", b"a"),
        (b"a\\", b"a\\", b"a"),
        (b"[^a]", b"^", b"a"),
        (b"[c-a]", b"b", b"d"),
        (rb"[\]]", b"]", b"\\"),
        (b"[ab", b"b", b"[ab"),
    ],
)
def test_escapes_and_character_classes_match_redis(pattern, yes, no):
    assert matcher(pattern)(yes)
    assert not matcher(pattern)(no)


@given(st.text("[]^-\\*?a(").map(str.encode) | st.binary())
def test_matcher_accepts_arbitrary_bytes(pattern):
    assert matcher(b"x" + pattern)(b"y" * 64) == []


def test_many_stars_do_not_cause_exponential_backtracking():
    assert not matcher(b"a*" * 400 + b"b")(b"a" * 8192)
