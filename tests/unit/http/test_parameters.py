import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.errors import BadRequest
from dynamo.http.parameters import NO_PARAMETERS, ObjectParameters, parse_parameters, parse_query
from dynamo.http.paths import PathNames

HERE = PathNames(bucket=b"b", key=b"k")
A_COUNT = (
    " query parameter must be an integer or one of the following words: 'one', 'quorum' or 'all'"
)
A_FLAG = " query parameter must be true or false"


# -- parameters ----------------------------------------------------------------------------------


def test_empty_query_returns_shared_defaults():
    assert parse_parameters("") is NO_PARAMETERS
    assert parse_parameters("").options is NO_OPTIONS


@pytest.mark.parametrize("query", ["nosuch=1", "returnbody=yes", "r=default&pw=default", "&&;;="])
def test_query_without_quorum_options_returns_shared_defaults(query):
    assert parse_parameters(query).options is NO_OPTIONS


@pytest.mark.parametrize(
    ("query", "wanted"),
    [
        ("r=1", ObjectParameters(RequestOptions(r=1))),
        ("r=%31", ObjectParameters(RequestOptions(r=1))),
        ("r=-1", ObjectParameters(RequestOptions(r=-1))),
        ("w=%2B2", ObjectParameters(RequestOptions(w=2))),
        ("r=one;w=all", ObjectParameters(RequestOptions(r="one", w="all"))),
        ("r=1&r=zzz", ObjectParameters(RequestOptions(r=1))),
        ("pr=quorum&pw=2&dw=0", ObjectParameters(RequestOptions(pr="quorum", pw=2, dw=0))),
        ("rw=3&node_confirms=2", ObjectParameters(RequestOptions(rw=3, node_confirms=2))),
        ("r=99999999999999999999", ObjectParameters(RequestOptions(r=2**31))),
        ("basic_quorum=TRUE", ObjectParameters(RequestOptions(basic_quorum=True))),
        ("notfound_ok=False", ObjectParameters(RequestOptions(notfound_ok=False))),
        ("sloppy_quorum=False", ObjectParameters(RequestOptions(sloppy_quorum=False))),
        ("sloppy_quorum=true", ObjectParameters(RequestOptions(sloppy_quorum=True))),
        ("sloppy_quorum=abc", NO_PARAMETERS),
        ("sloppy_quorum=", NO_PARAMETERS),
        ("r=backend&node_confirms=backend", NO_PARAMETERS),
        ("n_val=2", ObjectParameters(RequestOptions(n_val=2))),
        ("n_val=abc", NO_PARAMETERS),
        ("n_val=0", NO_PARAMETERS),
        ("asis=true&sync_on_write=ALL", NO_PARAMETERS),
        ("timeout=250", ObjectParameters(timeout_ms=250)),
        ("timeout=0", ObjectParameters(timeout_ms=0)),
        ("timeout=-5", ObjectParameters(timeout_ms=0)),
        ("vtag=abc", ObjectParameters(vtag="abc")),
        ("returnbody=true", ObjectParameters(return_body=True)),
        ("returnbody=True", ObjectParameters(return_body=True)),
        ("trace=true", ObjectParameters(trace=True)),
        ("trace=1", NO_PARAMETERS),
        ("x=" + "y" * 500, NO_PARAMETERS),
    ],
)
def test_parse_parameters(query, wanted):
    assert parse_parameters(query) == wanted


@pytest.mark.parametrize(
    ("query", "text"),
    [
        *[(f"{name}=abc", name + A_COUNT) for name in ("r", "w", "dw", "rw", "pw", "pr")],
        *[
            (f"r={value}", "r" + A_COUNT)
            for value in ("", "1.5", "QUORUM", "BACKEND", "1_0", "%20", "+2", "٣")
        ],
        ("node_confirms=most", "node_confirms" + A_COUNT),
        *[(f"{n}=0", n + A_FLAG) for n in ("basic_quorum", "notfound_ok", "asis")],
        ("basic_quorum=", "basic_quorum" + A_FLAG),
        ("w=x&r=x", f"r{A_COUNT}\nw{A_COUNT}"),
        ("asis=x&pr=x", f"pr{A_COUNT}\nasis{A_FLAG}"),
        ("timeout=abc", 'Bad timeout value "abc"'),
        ("timeout=1&timeout=x&r=x", "r" + A_COUNT),
        ("timeout=x&r=x", 'Bad timeout value "x"'),
        (
            "sync_on_write=abc",
            "sync_on_write query parameter must be one of the following words: [default,\n"
            "                                                                   backend,\n"
            "                                                                   one,all]",
        ),
    ],
)
def test_parameter_errors_match_riak(query, text):
    with pytest.raises(BadRequest) as caught:
        parse_parameters(query)
    assert str(caught.value) == text


@given(query=st.text(max_size=60))
def test_arbitrary_query_is_parsed_or_rejected(query):
    query = query.encode("utf-8", "replace").decode()
    parse_query(query)
    with contextlib.suppress(BadRequest):
        parse_parameters(query)


@given(number=st.integers(1, 1200))
def test_long_numbers_are_parsed_or_rejected(number):
    try:
        parse_parameters("r=" + "9" * number)
    except BadRequest:
        assert number > 1000
