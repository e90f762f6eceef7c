"""The shop without its three mistakes."""

from contextlib import suppress

from shop import Shop

from dynamo import JSON
from dynamo.errors import BadRequest


class FixedShop(Shop):
    """Replaces only what was wrong."""

    async def set_up(self) -> None:
        self.merge_carts()
        await self.make_users_consistent()

    # Fix 1: `update` replaces only what it has read, and a resolver keeps the cart writable on both
    # sides of a split. A union suits a cart to which items are only added. To remove items too,
    # use a set.

    async def add_item(self, user: str, item: str) -> None:
        await self.carts.update(user, lambda items: [*(items or []), item])

    def merge_carts(self) -> None:
        self.carts = self.client.bucket(
            "carts", codec=JSON, resolve=lambda carts: sorted(set().union(*carts))
        )

    # Fix 2: in a consistent bucket, a majority of a key's primaries puts its requests in order.
    # The price is that the side of a split with fewer primaries answers 503.

    async def make_users_consistent(self) -> None:
        with suppress(BadRequest):  # another server has made the type
            await self.client.create_bucket_type("accounts", {"consistent": True})
        await self.client.activate_bucket_type("accounts")
        self.users = self.client.bucket("users", bucket_type="accounts", codec=JSON)

    # Fix 3: a payment is stored under its order, so a retry changes nothing.

    async def record_payment(self, order: str, cents: int) -> None:
        await self.redis.hset("payments", order, cents)

    async def revenue(self) -> int:
        return sum(map(int, await self.redis.hvals("payments")))
