"""An imitation of a payment provider, which uses the order's key as its idempotency key."""

import asyncio

from dynamo import JSON, Client, ConditionFailed


class Payments:
    """Accepts every card except "declined". The card "slow" leaves time to kill the shop."""

    def __init__(self, client: Client) -> None:
        self._charges = client.bucket("charges", bucket_type="shop-consistent", codec=JSON)

    async def charge(self, order_key: str, card: str, cents: int) -> bool:
        """Take a payment, and return whether it was accepted."""
        if card == "declined":
            return False
        try:
            await self._charges.put(order_key, cents, if_none_match=True)
        except ConditionFailed:
            return False
        if card == "slow":
            await asyncio.sleep(20)
        return True

    async def void(self, order_key: str) -> None:
        """Refund an order's payment, or block it if it has not arrived yet."""
        await self._charges.update(order_key, lambda _: 0)

    async def charged_cents(self, order_key: str) -> int:
        """Return what the customer has paid for an order."""
        return (await self._charges.get(order_key)).value or 0
