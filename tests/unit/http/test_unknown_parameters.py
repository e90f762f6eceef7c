"""A parameter without the effect that its sender expects is named in the answer."""

import pytest

K = "/buckets/b/keys/k"


@pytest.mark.parametrize(
    ("query", "named"),
    [
        ("W=1", "mean w?"),
        ("return_body=true", "mean returnbody?"),
        ("sloppy_quorum=no", "sloppy_quorum should be true or false"),
        ("returnbody=1", "returnbody should be true or false"),
        ("timeout_s=5", "mean timeout?"),
        ("_=1700000000", ": _ "),
        ("a%0D%0Ab%FF", "a%0D%0Ab"),
        pytest.param("&".join(f"x{n}{'y' * 50}" for n in range(100)), "x0", id="many"),
    ],
)
async def test_the_request_is_served_with_a_short_warning(talk, query, named):
    told = await talk.put(f"{K}?{query}")
    assert told.status == 204
    assert named in told.headers["x-dynamo-warning"]
    assert len(told.headers["x-dynamo-warning"]) < 1000
    assert "x-dynamo-warning" not in (await talk.put(f"{K}?w=1&r=1&")).headers


async def test_each_route_suggests_its_own_parameters(talk):
    assert "mean keys?" in (await talk.get("/buckets/b/keys?key=true")).headers["x-dynamo-warning"]


async def test_a_write_that_lowers_only_w_is_told_of_dw(talk):
    path = "/types/two/buckets/b/keys/k"
    told = await talk.put(f"{path}?w=1&DW=1")
    assert (told.status, "w=1&dw=1" in told.text) == (503, True)
    assert "mean dw?" in told.headers["x-dynamo-warning"]
    assert (await talk.put(f"{path}?w=1&dw=1")).status == 204
