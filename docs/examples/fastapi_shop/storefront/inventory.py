"""Exact stock levels. In a consistent bucket, each `update` is atomic and applied only once."""

from pydantic import BaseModel

from dynamo import Client

PRICES_CENTS = {"bread": 250, "jam": 400, "milk": 120, "rice": 300, "tea": 350}
INITIAL_STOCK = 1000


class Stock(BaseModel):
    """The units of a product that are for sale, and those reserved for each unfinished order."""

    available: int = INITIAL_STOCK
    reserved: dict[str, int] = {}


class Inventory:
    """The stock of every product. A product that was never ordered has its initial stock."""

    def __init__(self, client: Client) -> None:
        self._stock = client.bucket("stock", bucket_type="shop-consistent", codec=Stock)

    async def get(self, product: str) -> Stock:
        """Read the current stock of a product."""
        return (await self._stock.get(product)).value or Stock()

    async def reserve(self, product: str, order_id: str, quantity: int) -> bool:
        """Set units aside for an order, or return False if too few are available."""

        def take(stock: Stock | None) -> Stock | None:
            stock = stock or Stock()
            if stock.available < quantity:
                return None  # nothing is written
            stock.available -= quantity
            stock.reserved[order_id] = quantity
            return stock

        return await self._stock.update(product, take) is not None

    async def settle(self, product: str, order_id: str, *, sold: bool) -> None:
        """End an order's reservation, if it has one. Unsold units become available again."""

        def end_reservation(stock: Stock | None) -> Stock | None:
            if stock is None or order_id not in stock.reserved:
                return None
            quantity = stock.reserved.pop(order_id)
            if not sold:
                stock.available += quantity
            return stock

        await self._stock.update(product, end_reservation)
