"""Three tests that find the shop's mistakes, and pass once they are fixed.

pytest docs/examples -k mistaken
pytest docs/examples -k fixed
"""

import pytest
from aiohttp import test_utils
from fixed_shop import FixedShop
from shop import Shop, web_app


@pytest.fixture(params=[Shop, FixedShop], ids=["mistaken", "fixed"])
async def servers(request, dynamo_simulation):
    """Browsers for two servers of the shop, which use n1 and n3. Each run gets new ones."""

    def browser(node):
        shop = request.param(dynamo_simulation.url(node), dynamo_simulation.redis_url(node))
        return test_utils.TestClient(test_utils.TestServer(web_app(shop)))

    async with browser("n1") as east, browser("n3") as west:
        yield east, west


async def test_a_cart_keeps_every_item(dynamo_simulation, servers):
    """Ann shops through both servers in turn."""
    added = set()

    async def shop():
        for server, item in zip(servers * 2, ["tea", "jam", "rice", "milk"], strict=True):
            if (await server.post(f"/carts/ann/{item}")).ok:
                added.add(item)

    await dynamo_simulation.under_faults(shop())
    response = await servers[0].get("/carts/ann")
    assert response.ok, f"the cart cannot be read: {await response.text()}"
    cart = await response.json()
    assert added <= set(cart), f"the cart lost {sorted(added - set(cart))}"


async def test_a_name_has_one_owner_who_can_log_in(dynamo_simulation, servers):
    """A server may be unavailable, but must not say that a name is free or a user unknown."""
    east, west = servers

    async def visit():
        for user in ["ann", "bob", "eve"]:
            if (await east.post(f"/users/{user}")).ok:
                assert not (await west.post(f"/users/{user}")).ok, f"two people are {user}"
                status = (await west.get(f"/users/{user}")).status
                assert status != 404, f"{user} has signed up, and is unknown"

    await dynamo_simulation.under_faults(visit())


async def test_a_payment_counts_once(dynamo_simulation, servers):
    """A payment that was answered with 503 may count or not."""
    east, _ = servers

    async def pay():
        orders = [{"order": f"order{number}", "cents": 100} for number in range(3)]
        return [(await east.post("/payments", json=order)).ok for order in orders]

    paid = await dynamo_simulation.under_faults(pay())
    revenue = await (await east.get("/revenue")).json()
    assert 100 * sum(paid) <= revenue <= 300, f"three payments of 100 count as {revenue}"
