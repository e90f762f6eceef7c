"""Checkout as a saga, because no transaction can span an order, its stock and its payment.

1. Record the order as pending, so that it can be found after a crash.
2. Claim the items, reserve the stock and take the payment. Only the original request does this.
3. Decide the outcome with one atomic write. The first decision is final.
4. Complete or undo step 2, according to that decision. This is safe to repeat.

Recovery performs steps 3 and 4, and proposes the outcome "abandoned". If the original request
was merely slow, both act on the same decision, so every server can run recovery without a lock.
"""

import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from dynamo import DynamoError
from storefront.carts import Carts
from storefront.claims import Claims
from storefront.inventory import PRICES_CENTS, Inventory
from storefront.orders import Order, Orders, Status
from storefront.payments import Payments

ABANDON_AFTER_S = 60

log = logging.getLogger(__name__)


@contextmanager
def _postpone_on_error(subject: str) -> Iterator[None]:
    try:
        yield
    except DynamoError as error:
        log.warning("recovery skips %s until its next run: %s", subject, error)


@dataclass
class Checkout:
    """Turns carts into orders."""

    carts: Carts
    claims: Claims
    inventory: Inventory
    orders: Orders
    payments: Payments

    async def place_order(self, order_id: str, customer: str, card: str) -> Order | None:
        """Buy the items in a cart. Return None if it is empty or the order already exists."""
        cart = await self.carts.get(customer)
        order = Order(id=order_id, customer=customer, items=cart.items, placed_at_s=time.time())
        if not cart.items or not await self.orders.create(order):
            return None
        outcome = await self._reserve_and_charge(order, card)
        return await self._finish(order_id, outcome)

    async def recover(self, older_than_s: float = ABANDON_AFTER_S) -> None:
        """Finish every interrupted checkout whose data is reachable."""
        order_ids: set[str] = set()
        with _postpone_on_error("the order index"):
            order_ids = await self.orders.list_unfinished()
        # A stalled request can reserve stock after its order was abandoned, and then crash.
        for product in PRICES_CENTS:
            with _postpone_on_error(f"product {product}"):
                order_ids.update((await self.inventory.get(product)).reserved)

        for order_id in sorted(order_ids):
            with _postpone_on_error(f"order {order_id}"):
                order = await self.orders.get(order_id)
                if order and time.time() - order.placed_at_s >= older_than_s:
                    await self._finish(order_id, "abandoned")

    async def _reserve_and_charge(self, order: Order, card: str) -> Status:
        if not await self.claims.acquire(order):
            return "duplicate"
        for product, quantity in order.quantities.items():
            if not await self.inventory.reserve(product, order.id, quantity):
                return "sold out"
        total_cents = sum(PRICES_CENTS[product] for product in order.items.values())
        return "paid" if await self.payments.charge(order.id, card, total_cents) else "declined"

    async def _finish(self, order_id: str, proposed: Status) -> Order:
        order = await self.orders.decide(order_id, proposed)
        is_paid = order.status == "paid"
        if is_paid:
            await self.carts.remove(order.customer, order.items)
        else:
            await self.payments.void(order.id)
        for product in order.quantities:
            await self.inventory.settle(product, order.id, sold=is_paid)
        await self.orders.mark_finished(order)
        return order
