"""`get_or_load` calls one loader at a time for a key."""

import asyncio

import pytest

from dynamo import JSON, TEXT, Client, Undecodable, Value
from dynamo.errors import DeadlineExceeded
from tests.unit.client.scripted import LEASED, MISSING, STORED, node, says, shows


class Source:
    """A loader that counts its calls and blocks until the test resolves `answer`."""

    def __init__(self):
        self.calls = 0
        self.answer = asyncio.get_running_loop().create_future()

    async def __call__(self):
        self.calls += 1
        return await asyncio.shield(self.answer)


async def is_empty(request):
    if request.path.endswith("/lease"):
        return await LEASED(request)
    return await (MISSING if request.method == "GET" else STORED)(request)


def count_stores(server):
    return sum(sent.method == "POST" and "/lease" not in sent.path for sent in server.requests)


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
    assert source.calls == count_stores(one) == 1


async def test_concurrent_callers_share_loader_error(cold):
    one, source, callers = cold
    source.answer.set_exception(TimeoutError())
    failures = await asyncio.gather(*callers, return_exceptions=True)
    assert [type(failure) for failure in failures] == [TimeoutError] * 3
    assert source.calls == 1
    assert count_stores(one) == 0


async def test_waiter_takes_over_from_cancelled_loader(cold):
    _, source, (first, *others) = cold
    first.cancel()
    source.answer.set_result(7)
    assert await asyncio.gather(*others) == [7, 7]


@pytest.mark.parametrize("script", [[shows(b"null")], [MISSING, says(412), shows(b"null")]])
async def test_loader_is_not_called_if_value_exists(script):
    async with node(*script) as one, Client([one.url]) as client:
        assert await client.bucket("b", codec=JSON).get_or_load("k", pytest.fail) is None


@pytest.mark.parametrize("outcome", [STORED, says(412)], ids=["stored", "lost a race"])
async def test_undecodable_value_is_reloaded_and_logged(outcome, caplog):
    old = shows(b"not JSON")
    async with node(old, says(412), old, outcome, old) as one, Client([one.url]) as client:
        assert await client.bucket("b", codec=JSON).get_or_load("k", lambda: 7) == 7
    assert "X-Riak-Vclock" in one.requests[3].headers
    assert caplog.text.count("cannot decode") == 1


@pytest.mark.parametrize(("status", "stores"), [(400, 1), (404, 1), (412, 0), (503, 0)])
async def test_value_is_stored_without_a_lease_only_if_the_cluster_has_no_leases(status, stores):
    async def refuses_leases(request):
        return await (says(status) if request.path.endswith("/lease") else is_empty)(request)

    async with node(refuses_leases) as one, Client([one.url]) as client:
        bucket = client.bucket("b", codec=JSON)
        assert await bucket.get_or_load("k", lambda: 7, timeout_s=0.5) == 7
    assert count_stores(one) == stores


async def test_undecodable_result_of_the_loader_is_not_loaded_again():
    results = [Value(body=b"not JSON")]
    async with node(is_empty) as one, Client([one.url]) as client:
        with pytest.raises(Undecodable):
            await client.bucket("b", codec=JSON).get_or_load("k", results.pop)


async def test_waiter_loads_the_key_if_it_cannot_decode_the_shared_result():
    async with node(is_empty) as one, Client([one.url]) as client, asyncio.TaskGroup() as group:
        numbers, waiters = client.bucket("b", codec=JSON), []

        async def load_text():
            waiters.append(group.create_task(numbers.get_or_load("k", lambda: 7)))
            await asyncio.sleep(0.05)
            return "not JSON"

        await client.bucket("b", codec=TEXT).get_or_load("k", load_text)
        assert await waiters[0] == 7


async def test_delete_waits_for_a_loaded_value_that_is_being_stored():
    is_storing, release = asyncio.Event(), asyncio.Event()

    async def stores_slowly(request):
        is_storing.set()
        await release.wait()
        return await STORED(request)

    async with node(MISSING, LEASED, stores_slowly, STORED) as one, Client([one.url]) as client:
        bucket = client.bucket("b", codec=JSON)
        loading = asyncio.create_task(bucket.get_or_load("k", lambda: 7))
        await is_storing.wait()
        deleting = asyncio.create_task(bucket.delete("k"))
        await asyncio.sleep(0.05)
        sent_meanwhile = len(one.requests)
        release.set()
        assert (await loading, await deleting) == (7, True)
    assert sent_meanwhile == 3
