"""Shopping carts, which accept writes on both sides of a partition and merge afterwards.

Each item gets a unique ID, and a cart remembers the IDs that were removed. A merge therefore
neither loses an item nor restores a removed one. The built-in set type merges in the same way,
but the client can retry additions only if the cart is a plain value.
"""

from collections.abc import Iterable
from uuid import uuid4

from pydantic import BaseModel

from dynamo import Client

CART_TTL_S = 30 * 24 * 60 * 60


class Cart(BaseModel):
    """The product of each item by item ID, and the IDs of removed items."""

    items: dict[str, str] = {}
    removed: set[str] = set()


def merge(versions: Iterable[Cart]) -> Cart:
    """Keep every item that some version has added and no version has removed."""
    merged = Cart()
    for version in versions:
        merged.items |= version.items
        merged.removed |= version.removed
    for item_id in merged.removed:
        merged.items.pop(item_id, None)
    return merged


class Carts:
    """One cart for each customer."""

    def __init__(self, client: Client) -> None:
        self._carts = client.bucket("carts", bucket_type="shop-sloppy", codec=Cart, resolve=merge)

    async def get(self, customer: str) -> Cart:
        """Read a cart, merging any siblings."""
        return (await self._carts.get(customer)).value or Cart()

    async def add(self, customer: str, product: str) -> str:
        """Add one unit of a product, and return the new item's ID."""
        item_id = uuid4().hex
        await self._apply(customer, Cart(items={item_id: product}))
        return item_id

    async def remove(self, customer: str, item_ids: Iterable[str]) -> None:
        """Remove items, even if they are stored only on the other side of a partition."""
        await self._apply(customer, Cart(removed=set(item_ids)))

    async def _apply(self, customer: str, change: Cart) -> None:
        await self._carts.update(
            customer, lambda cart: merge([cart or Cart(), change]), ttl_s=CART_TTL_S
        )
