"""Claims on cart items, which prevent two orders from buying the same item.

A claim counts only while its order is pending or paid. The write that decides any other outcome
therefore releases all of the order's claims, including those that a stalled request makes later.
"""

from dynamo import TEXT, Client, ConditionFailed
from storefront.orders import Order, Orders


class Claims:
    """The ID of the order that last claimed each item."""

    def __init__(self, client: Client, orders: Orders) -> None:
        self._claims = client.bucket("claims", bucket_type="shop-consistent", codec=TEXT)
        self._orders = orders

    async def acquire(self, order: Order) -> bool:
        """Claim an order's items, or return False if another order holds one of them."""
        for item_id in sorted(order.items):  # a fixed sequence lets one of two competitors win
            claim = await self._claims.get(item_id)
            holder = await self._orders.get(claim.value) if claim.value else None
            if holder and holder.status in ("pending", "paid"):
                return False
            try:
                await self._claims.put(item_id, order.id, context=claim.context)
            except ConditionFailed:
                return False
        return True
