"""Orders, in one group for each customer, with a secondary index for crash recovery."""

from collections import Counter
from typing import Literal

from pydantic import BaseModel

from dynamo import Client

Status = Literal["pending", "paid", "duplicate", "sold out", "declined", "abandoned"]


class Order(BaseModel):
    """The items that were in a customer's cart at checkout, and the outcome."""

    id: str
    customer: str
    status: Status = "pending"
    items: dict[str, str]
    placed_at_s: float

    @property
    def key(self) -> str:
        """The order's key. The text before the colon is its group."""
        return f"{self.customer}:{self.id}"

    @property
    def quantities(self) -> Counter[str]:
        """The number of units of each product."""
        return Counter(self.items.values())


class OrderPage(BaseModel):
    """One page of a customer's orders."""

    orders: list[Order]
    continuation: str | None


class Orders:
    """All orders, by key. They also serve as the log of the payment saga."""

    def __init__(self, client: Client) -> None:
        self.bucket = client.bucket("orders", bucket_type="shop-customers", codec=Order)

    async def get(self, key: str) -> Order | None:
        """Read an order."""
        return (await self.bucket.get(key)).value

    async def mark_paid(self, key: str) -> Order:
        """Record an order's payment unless it was cancelled first, and return the stored order."""

        def set_paid(order: Order | None) -> Order | None:
            if order is None or order.status != "pending":
                return None
            order.status = "paid"
            return order

        order = await self.bucket.update(key, set_paid) or await self.get(key)
        assert order is not None, "orders are never deleted"
        return order

    async def mark_finished(self, order: Order) -> None:
        """Remove an order from the index of unfinished orders."""
        await self.bucket.update(order.key, lambda stored: stored, indexes={"saga_bin": []})

    async def list_unfinished(self) -> set[str]:
        """Return the keys of reachable orders whose checkout is in progress or was interrupted."""
        keys = self.bucket.query("saga_bin", "unfinished", allow_partial=True)
        return {key async for key in keys}

    async def list_for(self, customer: str, continuation: str | None = None) -> OrderPage:
        """Return a page of a customer's orders. This needs only the replicas of their group."""
        page = await self.bucket.query_page(
            "$key", f"{customer}:", f"{customer}:~", continuation=continuation
        )
        results = await self.bucket.get_many(page.keys)
        orders = [found.value for found in results if found.value]
        return OrderPage(orders=orders, continuation=page.continuation)
