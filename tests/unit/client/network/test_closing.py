"""A client closes its connections, however its task ends."""

import asyncio

import pytest

from dynamo import Client
from dynamo.client.network.transport import Transport


async def test_cancellation_during_close_leaves_no_open_session(monkeypatch):
    transports, close = [], Transport.close

    async def cancel_while_closing(transport):
        transports.append(transport)
        transport._failover.close = asyncio.Event().wait
        asyncio.current_task().cancel()
        await close(transport)

    async def use_client():
        async with Client(["http://127.0.0.1:8098"]):
            pass

    monkeypatch.setattr(Transport, "close", cancel_while_closing)
    with pytest.raises(asyncio.CancelledError):
        await asyncio.create_task(use_client())
    assert [(one._session.closed, one._pings.closed) for one in transports] == [(True, True)]
