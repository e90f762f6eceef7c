"""Exact stock levels, which only the transactions in `checkout.py` change."""

from pydantic import BaseModel

from dynamo import Client

PRICES_CENTS = {"bread": 250, "jam": 400, "milk": 120, "rice": 300, "tea": 350}
INITIAL_STOCK = 1000


class Stock(BaseModel):
    """The units of a product that are for sale."""

    available: int = INITIAL_STOCK


class Inventory:
    """The stock of every product. A product that was never ordered has its initial stock."""

    def __init__(self, client: Client) -> None:
        self.bucket = client.bucket("stock", bucket_type="shop-consistent", codec=Stock)

    async def get(self, product: str) -> Stock:
        """Read the current stock of a product."""
        return (await self.bucket.get(product)).value or Stock()
