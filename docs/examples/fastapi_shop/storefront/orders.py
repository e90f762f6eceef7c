"""Orders, with one secondary index for their customer and another for crash recovery."""

from collections import Counter
from typing import Literal

from pydantic import BaseModel

from dynamo import BulkError, Client, Found

Status = Literal["pending", "paid", "duplicate", "sold out", "declined", "abandoned"]


class Order(BaseModel):
    """The items that were in a customer's cart at checkout, and the outcome."""

    id: str
    customer: str
    status: Status = "pending"
    items: dict[str, str]
    placed_at_s: float

    @property
    def quantities(self) -> Counter[str]:
        """The number of units of each product."""
        return Counter(self.items.values())


class OrderPage(BaseModel):
    """One page of orders. If it is partial, some orders may be missing because of an outage."""

    orders: list[Order]
    partial: bool
    continuation: str | None


class Orders:
    """All orders, by ID. They also serve as the log of the payment saga."""

    def __init__(self, client: Client) -> None:
        self.bucket = client.bucket("orders", bucket_type="shop-consistent", codec=Order)

    async def get(self, order_id: str) -> Order | None:
        """Read an order."""
        return (await self.bucket.get(order_id)).value

    async def mark_paid(self, order_id: str) -> Order:
        """Record an order's payment unless it was cancelled first, and return the stored order."""

        def set_paid(order: Order | None) -> Order | None:
            if order is None or order.status != "pending":
                return None
            order.status = "paid"
            return order

        order = await self.bucket.update(order_id, set_paid) or await self.get(order_id)
        assert order is not None, "orders are never deleted"
        return order

    async def mark_finished(self, order: Order) -> None:
        """Remove an order from the index of unfinished orders."""
        await self.bucket.update(order.id, lambda stored: stored, indexes={"saga_bin": []})

    async def list_unfinished(self) -> set[str]:
        """Return the IDs of reachable orders whose checkout is in progress or was interrupted."""
        order_ids = self.bucket.query("saga_bin", "unfinished", allow_partial=True)
        return {order_id async for order_id in order_ids}

    async def list_for(self, customer: str, continuation: str | None = None) -> OrderPage:
        """Return a page of a customer's orders, or as many of them as can be reached."""
        page = await self.bucket.query_page(
            "customer_bin", customer, continuation=continuation, allow_partial=True
        )
        try:
            results = await self.bucket.get_many(page.keys)
        except BulkError as error:
            results = [result for result in error.results if isinstance(result, Found)]
        return OrderPage(
            orders=[found.value for found in results if found.value],
            partial=page.is_partial or len(results) < len(page.keys),
            continuation=page.continuation,
        )
