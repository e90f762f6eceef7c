"""The shop without its three mistakes."""

from shop import Shop

from dynamo import JSON


class MendedShop(Shop):
    """Replaces only what was wrong."""

    # Mend 1: the bucket keeps both carts as siblings, and a read merges them. That is enough for a
    # cart to which items are only added. To remove items too, use a set.

    async def set_up(self) -> None:
        await self.carts.set_properties({"allow_mult": True})
        self.carts = self.client.bucket(
            "carts", codec=JSON, resolve=lambda carts: sorted(set().union(*carts))
        )

    # Mend 2: two of a key's three primaries must answer, so a read meets every acknowledged write.
    # The price is that the side of a split with fewer primaries answers 503.

    async def sign_up(self, user: str) -> None:
        await self.users.put(user, {"name": user}, pw=2)

    async def is_user(self, user: str) -> bool:
        return bool(await self.users.get(user, pr=2))

    # Mend 3: a payment is stored under its order, so a retry changes nothing.

    async def record_payment(self, order: str, cents: int) -> None:
        await self.redis.hset("payments", order, cents)

    async def revenue(self) -> int:
        return sum(map(int, await self.redis.hvals("payments")))
