"""The web server: `uvicorn storefront.main:app`."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

from dynamo import BadRequest, ConditionFailed, Denied, DynamoError, RateLimited
from storefront.api import router
from storefront.shop import Shop

DEMO_NODES = ",".join(f"http://127.0.0.1:{port}" for port in range(8098, 8103))
RECOVERY_INTERVAL_S = 10


async def recover_periodically(shop: Shop) -> None:
    """Finish interrupted checkouts, including those of other servers."""
    while True:
        await shop.checkout.recover()
        await asyncio.sleep(RECOVERY_INTERVAL_S)


def create_app(shop: Shop) -> FastAPI:
    """Create a server for the shop."""

    @asynccontextmanager
    async def lifespan(_: FastAPI) -> AsyncIterator[None]:
        async with shop.client, asyncio.TaskGroup() as tasks:
            await shop.create_bucket_types()
            recovery = tasks.create_task(recover_periodically(shop))
            yield
            recovery.cancel()

    app = FastAPI(title="Example shop", lifespan=lifespan)
    app.state.shop = shop
    app.include_router(router)

    @app.exception_handler(DynamoError)
    async def report_error(_: Request, error: DynamoError) -> JSONResponse:
        # The client has already retried the request wherever that was safe.
        # Contention and the shop's own grants and rate limits are not the customer's mistakes.
        is_internal = isinstance(error, ConditionFailed | Denied | RateLimited)
        status = 400 if isinstance(error, BadRequest) and not is_internal else 503
        return JSONResponse({"detail": str(error)}, status)

    return app


app = create_app(Shop(os.environ.get("DYNAMO_NODES", DEMO_NODES).split(",")))
