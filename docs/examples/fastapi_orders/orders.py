"""A typed FastAPI service. Run it in this directory with `uvicorn orders:app`."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel

from dynamo import Client, ConditionFailed


class Order(BaseModel):
    """The stored value, which is also the body of requests and responses."""

    item: str
    paid: bool = False


def create_app(client: Client) -> FastAPI:
    """Build the service. Tests pass a client of a simulated cluster."""
    orders = client.bucket("orders", bucket_type="shop", codec=Order)

    @asynccontextmanager
    async def lifespan(_: FastAPI) -> AsyncGenerator[None, None]:
        async with client:
            await client.ensure_bucket_type("shop", {"consistent": True})
            yield

    app = FastAPI(lifespan=lifespan)

    @app.put("/orders/{order_id}", status_code=201)
    async def create(order_id: str, order: Order) -> None:
        try:
            await orders.put(order_id, order, if_none_match=True)
        except ConditionFailed:
            raise HTTPException(409, "order already exists") from None

    @app.post("/orders/{order_id}/pay")
    async def pay(order_id: str) -> Order:
        order = await orders.update(
            order_id, lambda old: old and old.model_copy(update={"paid": True})
        )
        if order is None:
            raise HTTPException(404, "order not found")
        return order

    return app


app = create_app(Client())
