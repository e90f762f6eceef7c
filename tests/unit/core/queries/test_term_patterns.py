"""`term_regex` finds what RE2 finds."""

import re
from random import Random
from unittest.mock import Mock

import pytest
import re2
from pydantic_core import core_schema

from dynamo.core.queries.term_patterns import TermPattern
from dynamo.errors import BadRequest
from tests.search import SEARCH, sized

PARTS = r"""a b A é 1 _ . . ^ $ | * + ? *? {2} {1,2} {,2} {2,} {01} { } ( ) ) (?: (?i) (?s) (?m)
    (?i: (?-i) (?P<n> \d \D \w \W \s \S \b \A \z \. \- \< \_ \\ \n \x41 \x{e9} \101 \0 \pL \p{Lu}
    \p{^Lu} \PL \Qa.\E \Q* [ [^ ] ] - && ~~ -- [:alpha:] [[:^digit:]] [a-c] [\d-a] []a] # \ """
LETTERS = "aabA1_ é日.-<&~[]{},\n\\*"


def found(pattern, term):
    return TermPattern(pattern).is_found_in(term)


def test_matches_agree_with_re2():
    rng, options, differences = Random(SEARCH.seed), re2.Options(), []
    options.log_errors = False
    for _ in range(sized(1500, thorough=20_000)):
        pattern = "".join(rng.choices(PARTS.split(), k=rng.randint(0, 5))).encode()
        if re.search(rb"\(\?[-ims]*\)[*+?{]", pattern):
            continue  # RE2 repeats what precedes the flags; here that is refused
        try:
            theirs = re2.compile(pattern, options)
        except re2.error:
            continue
        try:
            ours = TermPattern(pattern)
        except BadRequest as error:
            differences.append(str(error))
            continue
        terms = ["".join(rng.choices(LETTERS, k=rng.randint(0, 4))).encode() for _ in range(30)]
        differences += [
            (pattern, term) for term in terms if ours.is_found_in(term) != bool(theirs.search(term))
        ][:1]
    assert not differences, f"seed {SEARCH.seed}: {differences[:20]}"


@pytest.mark.parametrize(
    ("pattern", "term"),
    [
        (b"^Jos.$", "José".encode()),
        ("(?i)^JOS[ÉÈ]$".encode(), "José".encode()),
        (b"^a.b$", b"a\xffb"),
        (rb"^Jos\xc3\xa9$", "José".encode()),
        (rb"^Jos\303\C$", "José".encode()),
        (rb"^\\xc3.$", r"\xc3é".encode()),
        (rb"[\x80-\xff]", "日".encode()),
        (b"^\xff.$", b"\xff\xfe"),
    ],
)
def test_pattern_matches_characters_unless_it_uses_byte_escapes(pattern, term):
    assert found(pattern, term)


@pytest.mark.parametrize("group", [b"(a*)", b"(?P<name>a*)"])
def test_groups_are_non_capturing(group, monkeypatch):
    """With captures, 250 such groups take seconds on a long term."""
    schema = Mock(wraps=core_schema.str_schema)
    monkeypatch.setattr(core_schema, "str_schema", schema)
    assert found(group * 3 + b"$", b"aaa")
    compiled = schema.call_args.kwargs["pattern"]
    assert compiled.count("(") == compiled.count("(?:") == 3


@pytest.mark.parametrize(
    "pattern",
    [
        *rb"( ) [a *a a\ \1 \8 \xZZ \p{None} (?=a) [b-a] a{2,1} (a{40}){40} (){999}{999}".split(),
        b"a{%b}" % (b"9" * 900),
        b"a" * 1025,
        b"[[:digits:]]",
        b"(?i)" + rb"\p{Any}" * 140,
        b"(?i)" + "[\x01-\U0010ffff]".encode() * 120,
        b"(a%b){900}" % (b"{0,1}" * 100),
    ],
    ids=lambda pattern: pattern[:20].decode(),
)
def test_invalid_or_oversized_pattern_gives_one_line_error(pattern):
    with pytest.raises(BadRequest, match=r'\AInvalid term regular expression ".*" : .+\Z'):
        TermPattern(pattern)


def test_lookaround_is_rejected_with_specific_error():
    with pytest.raises(BadRequest, match="lookarounds are not supported"):
        TermPattern(b"(?<=a)b")
