"""`get_or_load` calls one loader at a time for a key."""

import asyncio

import pytest

from dynamo import JSON, Client
from dynamo.errors import DeadlineExceeded
from tests.unit.client.scripted import MISSING, STORED, node, shows


class Source:
    """A loader that counts its calls and blocks until the test resolves `answer`."""

    def __init__(self):
        self.calls = 0
        self.answer = asyncio.get_running_loop().create_future()

    async def __call__(self):
        self.calls += 1
        return await asyncio.shield(self.answer)


async def is_empty(request):
    return await (MISSING if request.method == "GET" else STORED)(request)


@pytest.fixture
async def cold():
    """Three callers that have missed one key, of which the first is loading it."""
    source = Source()
    async with node(is_empty) as one, Client([one.url]) as client:

        def ask(**options):
            return client.bucket("b", codec=JSON).get_or_load("k", source, **options)

        callers = [asyncio.create_task(ask())]
        while not source.calls:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        callers += [asyncio.create_task(ask()) for _ in range(2)]
        with pytest.raises(DeadlineExceeded, match="loading"):  # the others have missed by now
            await ask(timeout_s=0.2)
        yield one, source, callers


async def test_concurrent_callers_share_load_but_get_separate_objects(cold):
    one, source, callers = cold
    source.answer.set_result([1])
    first, second, third = await asyncio.gather(*callers)
    assert first == second == third == [1]
    assert first is not second
    assert source.calls == [request.method for request in one.requests].count("POST") == 1


async def test_concurrent_callers_share_loader_error(cold):
    one, source, callers = cold
    source.answer.set_exception(TimeoutError())
    failures = await asyncio.gather(*callers, return_exceptions=True)
    assert [type(failure) for failure in failures] == [TimeoutError] * 3
    assert source.calls == 1
    assert {request.method for request in one.requests} == {"GET"}


async def test_waiter_takes_over_from_cancelled_loader(cold):
    _, source, (first, *others) = cold
    first.cancel()
    source.answer.set_result(7)
    assert await asyncio.gather(*others) == [7, 7]


@pytest.mark.parametrize("script", [[shows(b"null")], [MISSING, shows(b"null")]])
async def test_loader_is_not_called_if_value_exists(script):
    async with node(*script) as one, Client([one.url]) as client:
        assert await client.bucket("b", codec=JSON).get_or_load("k", pytest.fail) is None
