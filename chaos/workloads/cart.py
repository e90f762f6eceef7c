"""Shopping carts, the example of the Dynamo paper: clients add and remove items.

Siblings are merged by union on read (Dynamo 4.4). Added items are never lost, but an item that was
removed in one sibling can reappear from another.
"""

from itertools import count
from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.elements import decode_elements, encode_elements
from chaos.workloads.workload import Workload

ITEMS_MAX: Final = 20
"""Once a cart has this many items, clients only remove items from it."""


class ShoppingCarts(Workload):
    """Clients read a cart, and add or remove an item. Items are numbers, each added once."""

    is_sequential = True

    def __init__(
        self, mode: ConsistencyMode, *, keys: int = 5, remove_fraction: float = 0.3
    ) -> None:
        """`remove_fraction` of the steps remove an item, if the cart has one."""
        super().__init__("cart", mode, keys=keys)
        self._remove_fraction = remove_fraction
        self._items = count(1)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        key = rng.choice(self.keys)
        wants_less = rng.random() < self._remove_fraction
        reply = await self._get(client, key, rng, intended_s)
        if reply.shown is None:
            return
        items = decode_elements(reply.shown)
        if items and (wants_less or len(items) >= ITEMS_MAX):
            items -= {rng.choice(sorted(items))}
        else:
            items |= {str(next(self._items))}
        await self._put(client, key, rng, based_on=reply, payload=encode_elements(items))
