"""Checkout: a transaction for the stock and the order, and a short saga for the payment.

1. One transaction creates the order as pending, takes its stock, and claims its cart items.
2. The payment provider, which no transaction can include, charges the card.
3. The order is marked as paid, or another transaction cancels it and undoes step 1.
4. The items leave the cart, or the payment is voided. This is safe to repeat.

After a crash, recovery performs steps 3 and 4 with the outcome "abandoned". The first outcome is
final, so recovery needs no lock, even if the original request was merely slow.
"""

import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from dynamo import BucketClient, Client, DynamoError, Write
from storefront.carts import Carts
from storefront.inventory import PRICES_CENTS, Inventory, Stock
from storefront.orders import Order, Orders, Status
from storefront.payments import Payments

ABANDON_AFTER_S = 60

Claims = set[str]
"""The cart items that a customer's pending and paid orders have taken, by ID."""

log = logging.getLogger(__name__)


@contextmanager
def _leave_to_recovery(subject: str) -> Iterator[None]:
    try:
        yield
    except DynamoError as error:
        log.warning("%s must wait for the next recovery: %s", subject, error)


def _adjust_stock(stocks: tuple[Stock | None, ...], order: Order, per_item: int) -> list[Stock]:
    return [
        Stock(available=(stock or Stock()).available + per_item * quantity)
        for stock, quantity in zip(stocks, order.quantities.values(), strict=True)
    ]


@dataclass
class Checkout:
    """Turns carts into orders."""

    client: Client
    carts: Carts
    inventory: Inventory
    orders: Orders
    payments: Payments

    async def place_order(self, order_id: str, customer: str, card: str) -> Order | None:
        """Buy the items in a cart. Return None if it is empty or the order already exists."""
        cart = await self.carts.get(customer)
        draft = Order(id=order_id, customer=customer, items=cart.items, placed_at_s=time.time())
        order = await self.create_order(draft) if cart.items else None
        if order and order.status == "pending":
            # The order exists now, so a failure must not tell the customer that it does not.
            with _leave_to_recovery(f"order {order.key}"):
                total_cents = sum(PRICES_CENTS[product] for product in order.items.values())
                if await self.payments.charge(order.key, card, total_cents):
                    order = await self.orders.mark_paid(order.key)
                else:
                    order = await self._cancel(order, "declined")
                await self._finish(order)
        return order

    async def create_order(self, order: Order) -> Order | None:
        """Store an order as pending or rejected, or return None if its ID is taken."""

        def create(
            existing: Order | None, claims: Claims | None, *stocks: Stock | None
        ) -> list[object] | None:
            if existing:
                return None
            claims = claims or set()
            left = _adjust_stock(stocks, order, per_item=-1)
            if not claims.isdisjoint(order.items):
                status = "duplicate"
            elif any(stock.available < 0 for stock in left):
                status = "sold out"
            else:
                pending = Write(order, indexes={"saga_bin": "unfinished"})
                return [pending, claims.union(order.items), *left]
            rejected = order.model_copy(update={"status": status})
            return [rejected, None, *stocks]

        values = await self.client.update(self._keys_of(order), create)
        return values[0] if values else None

    async def recover(self, older_than_s: float = ABANDON_AFTER_S) -> None:
        """Finish every interrupted checkout whose data is reachable."""
        with _leave_to_recovery("the order index"):
            for key in sorted(await self.orders.list_unfinished()):
                with _leave_to_recovery(f"order {key}"):
                    order = await self.orders.get(key)
                    if order and time.time() - order.placed_at_s >= older_than_s:
                        await self._finish(await self._cancel(order, "abandoned"))

    async def _cancel(self, order: Order, status: Status) -> Order:
        """Undo a pending order, and return the stored order, which may have another outcome."""

        def cancel(stored: Order, claims: Claims, *stocks: Stock) -> list[object]:
            if stored.status != "pending":
                return [stored, claims, *stocks]  # a value that has not changed is not written
            stored.status = status
            returned = _adjust_stock(stocks, order, per_item=1)
            return [stored, claims.difference(order.items), *returned]

        values = await self.client.update(self._keys_of(order), cancel)
        assert values is not None
        result: Order = values[0]
        return result

    async def _finish(self, order: Order) -> None:
        if order.status == "paid":
            await self.carts.remove(order.customer, order.items)
        else:
            await self.payments.void(order.key)
        await self.orders.mark_finished(order)

    def _keys_of(self, order: Order) -> list[tuple[BucketClient[Any], str]]:
        claims = self.client.bucket("claimed-items", bucket_type="shop-customers", codec=Claims)
        stock = [(self.inventory.bucket, product) for product in order.quantities]
        return [(self.orders.bucket, order.key), (claims, order.customer), *stock]
