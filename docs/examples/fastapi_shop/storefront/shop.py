"""The parts of the shop, and the consistency that each of them needs."""

from dynamo import Client
from storefront.accounts import Accounts
from storefront.carts import Carts
from storefront.checkout import Checkout
from storefront.inventory import Inventory
from storefront.orders import Orders
from storefront.payments import Payments

BUCKET_TYPES: dict[str, dict[str, int | bool | str]] = {
    # Usernames and stock cannot be merged, so each request needs a majority of replicas.
    "shop-consistent": {"consistent": True},
    # Nor can orders. Those of one customer form a group, so they share the same three replicas.
    "shop-customers": {"consistent": True, "group_separator": ":"},
    # Any two nodes can accept a write to a cart. Concurrent versions are kept as siblings.
    "shop-sloppy": {},
    # All five nodes store every session, so customers stay logged in during a partition.
    "shop-sessions": {"n_val": 5, "r": 2, "w": 2, "dw": 2, "rw": 2, "notfound_ok": False},
}


class Shop:
    """The shop keeps no state in its process, so any number of servers can run it."""

    def __init__(self, nodes: list[str]) -> None:
        # Writes to consistent buckets are always retried. This option adds carts and sessions.
        self.client = Client(nodes, retry_writes=True)
        self.accounts = Accounts(self.client)
        self.carts = Carts(self.client)
        self.inventory = Inventory(self.client)
        self.orders = Orders(self.client)
        self.payments = Payments(self.client)
        self.checkout = Checkout(
            self.client, self.carts, self.inventory, self.orders, self.payments
        )

    async def create_bucket_types(self) -> None:
        """Prepare the cluster, unless another server has already done so."""
        for name, properties in BUCKET_TYPES.items():
            await self.client.ensure_bucket_type(name, properties)
