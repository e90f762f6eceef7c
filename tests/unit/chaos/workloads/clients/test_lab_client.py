"""The lab client, and the outcomes that it records in the history."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import unused_port

from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome
from chaos.checkers.recordings.values import parse_value_name
from chaos.workloads.clients.lab_client import (
    NEVER_RETURNED,
    LabClient,
    LabReply,
    LabRequestTarget,
    TrialRequests,
)
from dynamo.errors import BadRequest
from tests.unit.chaos.little_store import Answer, LittleStore, little_store

STRICT = ConsistencyMode(r=2, w=1, sloppy=False)
LWW = ConsistencyMode(r=1, w=1, sloppy=True, conflicts=Conflicts.LWW)


@pytest.fixture
async def store() -> AsyncIterator[LittleStore]:
    async with little_store() as made:
        yield made


@asynccontextmanager
async def client_of(url: str, *, timeout_s: float = 5.0) -> AsyncIterator[LabClient]:
    history = TrialRequests(itertools.count(0.0, 0.5).__next__)
    async with LabClient("c1", "A", {"n1": url}, history, timeout_s) as client:
        yield client


@pytest.fixture
async def client(store: LittleStore) -> AsyncIterator[LabClient]:
    async with client_of(store.url) as made:
        yield made


async def get(client: LabClient, key: str = "k", mode: ConsistencyMode = STRICT) -> LabReply:
    return await client.get(LabRequestTarget(mode, "work", "b", key, "n1"))


async def put(
    client: LabClient,
    based_on: LabReply | None = None,
    *,
    key: str = "k",
    mode: ConsistencyMode = STRICT,
    returning: bool = False,
) -> LabReply:
    return await client.put(
        LabRequestTarget(mode, "work", "b", key, "n1"),
        based_on=based_on,
        payload="7",
        returning=returning,
    )


async def delete(client: LabClient, based_on: LabReply) -> LabReply:
    return await client.delete(LabRequestTarget(STRICT, "work", "b", "k", "n1"), based_on=based_on)


def last(client: LabClient) -> Operation:
    return client.history.operations()[-1]


async def test_put_writes_tagged_value_and_get_returns_it(client: LabClient) -> None:
    written = await put(client)
    read = await get(client)
    first, second = client.history.operations()
    assert first.written is not None
    value = parse_value_name(first.written)
    assert value is not None
    assert (value.key, value.client, value.number, value.payload) == ("k", "c1", 1, "7")
    assert (written.shown, first.shown, first.status) == (None, None, 204)
    assert read.shown == second.shown == (first.written,)
    assert (first.action, second.action, second.status) == (Action.PUT, Action.GET, 200)
    assert [op.outcome for op in (first, second)] == [RequestOutcome.OK, RequestOutcome.OK]


async def test_history_stores_only_name_of_long_value(
    client: LabClient, store: LittleStore
) -> None:
    await client.put(LabRequestTarget(STRICT, "work", "b", "k", "n1"), filler_bytes=100_000)
    read = await get(client)
    written, shown = client.history.operations()
    assert read.shown == shown.shown == (written.written,)
    assert len(written.written or "") < 100
    [stored] = store.bodies("/types/siblings/buckets/b/keys/k")
    assert len(stored) > 100_000


async def test_truncated_value_is_recorded_as_unrecognized(
    client: LabClient, store: LittleStore
) -> None:
    store.kept_bytes_max = 16_384
    await client.put(LabRequestTarget(STRICT, "work", "b", "k", "n1"), filler_bytes=100_000)
    reply = await get(client)
    assert reply.shown is not None
    assert parse_value_name(reply.shown[0]) is None
    assert len(reply.shown[0]) < 200


async def test_if_none_match_fails_definitely_when_key_exists(
    client: LabClient,
) -> None:
    async def claim() -> LabReply:
        return await client.put(
            LabRequestTarget(STRICT, "work", "b", "k", "n1"), if_none_match=True
        )

    first, refused = await claim(), await claim()
    assert (first.outcome, refused.outcome) == (RequestOutcome.OK, RequestOutcome.FAIL)
    assert (last(client).status, last(client).acks) == (412, 0)
    read = await get(client)
    assert read.shown == (client.history.operations()[0].written,)
    await delete(client, read)
    assert (await claim()).is_ok


async def test_missing_key_returns_no_values_or_context(
    client: LabClient,
) -> None:
    nothing = await get(client)
    assert (nothing.shown, nothing.context, nothing.is_ok) == ((), None, True)
    await put(client, nothing)
    assert last(client).based_on is None, "without a context the write was blind"


async def test_put_replaces_only_values_in_context(client: LabClient) -> None:
    first = await put(client, returning=True)
    blind = await put(client, returning=True)
    assert first.shown is not None
    assert blind.shown is not None
    assert (len(first.shown), len(blind.shown)) == (1, 2)
    over_first = await put(client, first, returning=True)
    operation = last(client)
    assert operation.based_on == first.index
    assert over_first.shown is not None
    assert set(over_first.shown) == {operation.written, *set(blind.shown) - set(first.shown)}
    assert operation.status == 300


async def test_deleted_key_returns_tombstone_and_context(client: LabClient) -> None:
    await delete(client, await put(client, returning=True))
    deletion = last(client)
    gone = await get(client)
    assert (deletion.action, deletion.based_on, deletion.status) == (Action.DELETE, 0, 204)
    assert (gone.shown, last(client).shown_deleted, last(client).status) == ((), True, 404)
    assert gone.context is not None
    await put(client, gone)
    assert last(client).based_on == gone.index
    assert (await get(client)).shown != ()
    assert last(client).shown_deleted is False


async def test_concurrent_delete_returns_value_and_tombstone(client: LabClient) -> None:
    first = await put(client, returning=True)
    await put(client)
    await delete(client, first)
    reply = await get(client)
    assert reply.shown is not None
    assert len(reply.shown) == 1
    assert last(client).shown_deleted is True


async def test_delete_without_context_is_not_sent(client: LabClient, store: LittleStore) -> None:
    nothing = await get(client)
    with pytest.raises(BadRequest):
        await delete(client, nothing)
    assert [request.method for request in store.requests] == ["GET"]
    assert len(client.history.operations()) == 1


async def test_requests_include_mode_parameters(client: LabClient, store: LittleStore) -> None:
    shown = await put(client, returning=True)
    await put(client)
    await get(client)
    await delete(client, shown)
    await put(client, mode=LWW)
    requests = [request for request in store.requests if not request.path.endswith("/retries")]
    queries = [
        {name: text for name, text in request.query.items() if name != "timeout"}
        for request in requests
    ]
    strict = {"w": "1", "dw": "1", "sloppy_quorum": "false"}
    assert queries == [
        strict | {"returnbody": "true"},
        strict,
        {"r": "2", "sloppy_quorum": "false"},
        strict | {"r": "2"},
        {"w": "1", "dw": "1", "sloppy_quorum": "true"},
    ]
    paths = ["/types/siblings/buckets/b/keys/k"] * 4 + ["/types/lww/buckets/b/keys/k"]
    assert [request.path.removesuffix("/delete") for request in requests] == paths


def says(status: int, body: bytes = b"", **headers: str) -> Answer:
    lines = {name.replace("_", "-"): text for name, text in headers.items()}

    async def answer(request: web.Request) -> web.StreamResponse:
        return web.Response(status=status, body=body, headers=lines)

    return answer


async def hangs_up(request: web.Request) -> web.StreamResponse:
    assert request.transport is not None
    request.transport.abort()
    return web.Response()


async def breaks_off(request: web.Request) -> web.StreamResponse:
    response = web.StreamResponse(headers={"Content-Length": "100", "Content-Type": "text/plain"})
    await response.prepare(request)
    await response.write(b"half of it")
    assert request.transport is not None
    request.transport.close()
    return response


CASES = {
    "certainly not stored": (
        says(
            503,
            b"W-value unsatisfied: 1/2\n",
            X_Dynamo_Error="quorum-not-met",
            X_Dynamo_Definite="true",
        ),
        (RequestOutcome.FAIL, 503, 0),
    ),
    "stored by one": (
        says(
            503,
            b"request timed out\n",
            X_Dynamo_Error="timeout",
            X_Dynamo_Definite="false",
            X_Dynamo_Acks="1",
        ),
        (RequestOutcome.INFO, 503, 1),
    ),
    "does not say how many": (says(500, b"oh\n"), (RequestOutcome.INFO, 500, None)),
    "refused": (says(400, b"no\n"), (RequestOutcome.FAIL, 400, 0)),
    "hung up": (hangs_up, (RequestOutcome.INFO, None, None)),
    "broke off": (breaks_off, (RequestOutcome.INFO, None, None)),
    "makes no sense": (says(299, b"what?"), (RequestOutcome.INFO, None, None)),
    "torn siblings": (
        says(300, b"\r\n--x\r\n", Content_Type="multipart/mixed; boundary=x", X_Riak_Vclock="AQ=="),
        (RequestOutcome.INFO, None, None),
    ),
    "no such thing as a context": (
        says(200, b"v", Content_Type="text/plain", X_Riak_Vclock="-"),
        (RequestOutcome.INFO, None, None),
    ),
}


@pytest.mark.parametrize("case", CASES)
async def test_error_responses_map_to_outcomes(
    case: str, client: LabClient, store: LittleStore
) -> None:
    known = await put(client, returning=True)
    store.instead, (outcome, status, acks) = CASES[case]
    asked: list[Callable[[], Awaitable[LabReply]]] = [
        lambda: put(client, known, returning=True),
        lambda: delete(client, known),
    ]
    for ask in asked:
        reply = await ask()
        operation = last(client)
        assert (reply.outcome, reply.shown, reply.context) == (outcome, None, None)
        assert (operation.outcome, operation.status, operation.acks) == (outcome, status, acks)
        assert operation.error
        assert operation.shown is None
    read = await get(client)
    assert (read.outcome, last(client).acks) == (RequestOutcome.FAIL, None), "a read has no effect"


async def test_connection_refused_is_definite_failure() -> None:
    async with client_of(f"http://127.0.0.1:{unused_port()}") as client:
        reply = await put(client)
        operation = last(client)
    assert reply.outcome is RequestOutcome.FAIL
    assert (operation.status, operation.acks) == (None, None)


async def test_write_timeout_has_unknown_outcome(store: LittleStore) -> None:
    async def is_silent(request: web.Request) -> web.StreamResponse:
        await asyncio.Event().wait()
        raise AssertionError

    store.instead = is_silent
    async with client_of(store.url, timeout_s=0.05) as client:
        assert (await put(client)).outcome is RequestOutcome.INFO
        assert (last(client).status, last(client).acks) == (None, None)
        assert (await get(client)).outcome is RequestOutcome.FAIL


async def test_non_utf8_value_is_escaped(client: LabClient, store: LittleStore) -> None:
    store.instead = says(200, b"\xff\xfe", Content_Type="text/plain", X_Riak_Vclock="AQ==")
    reply = await get(client)
    assert reply.shown == (r"\xff\xfe",)


async def test_cancelled_write_has_unknown_outcome(client: LabClient, store: LittleStore) -> None:
    reached = asyncio.Event()

    async def is_silent(request: web.Request) -> web.StreamResponse:
        reached.set()
        await asyncio.Event().wait()
        raise AssertionError

    store.instead = is_silent
    asking = asyncio.create_task(put(client))
    await reached.wait()
    assert client.history.count_in_flight == 1
    asking.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asking
    [operation] = client.history.operations()
    assert (operation.outcome, operation.error) == (RequestOutcome.INFO, NEVER_RETURNED)
    assert operation.returned_s > operation.invoked_s


async def test_operations_are_indexed_and_timed_in_invocation_order(
    client: LabClient,
) -> None:
    for key in ("k", "l"):
        await put(client, key=key)
    await client.get(LabRequestTarget(STRICT, "work", "b", "k", "n1"), intended_s=0.25, note="late")
    operations = client.history.operations()
    assert [operation.index for operation in operations] == [0, 1, 2]
    assert [(op.intended_s, op.invoked_s, op.returned_s) for op in operations] == [
        (0.0, 0.0, 0.5),
        (1.0, 1.0, 1.5),
        (0.25, 2.0, 2.5),
    ]
    assert [operation.note for operation in operations] == ["", "", "late"]
    assert operations[2].latency_s == 2.25


async def test_lanes_have_own_names_and_share_connections(
    client: LabClient,
) -> None:
    lane = client.copy_for_lane(2)
    assert (lane.name, lane.base, lane.side, lane.nodes) == ("c1.2", "c1", "A", ("n1",))
    await put(lane)
    await put(client)
    await put(lane)
    texts = [parse_value_name(operation.written or "") for operation in client.history.operations()]
    assert [(t.client, t.number) for t in texts if t] == [("c1.2", 1), ("c1", 1), ("c1.2", 2)]
