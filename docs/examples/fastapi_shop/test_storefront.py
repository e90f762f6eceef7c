"""The shop on a simulated cluster. Tests that call `under_faults` run a fault search.

pytest docs/examples/fastapi_shop
"""

import asyncio
from contextlib import suppress
from unittest.mock import AsyncMock

import httpx
import pytest

from dynamo import ConditionFailed, Denied, DynamoError, RateLimited
from storefront.accounts import SESSION_TTL_S
from storefront.inventory import INITIAL_STOCK, PRICES_CENTS, Stock
from storefront.main import create_app
from storefront.orders import Order
from storefront.shop import Shop

VISA = {"card": "visa"}


@pytest.fixture
async def east(dynamo_simulation):
    """A server that uses two of the five nodes."""
    shop = Shop([dynamo_simulation.url(node) for node in ("n1", "n2")])
    async with shop.client:
        await shop.create_bucket_types()
        yield shop


@pytest.fixture
async def west(dynamo_simulation, east):
    """A server that uses the other three."""
    shop = Shop([dynamo_simulation.url(node) for node in ("n3", "n4", "n5")])
    async with shop.client:
        yield shop


@pytest.fixture
async def browser(east):
    """A browser in which Ann has logged in."""
    transport = httpx.ASGITransport(create_app(east))
    async with httpx.AsyncClient(transport=transport, base_url="http://shop.test") as browser:
        await browser.post("/users/ann")
        await browser.post("/login/ann")
        yield browser


async def attempt(request):
    """Return a request's result, or None if the shop would respond with 503."""
    with suppress(DynamoError):
        return await request


async def assert_books_balance(shop):
    """Ann has either bought and paid for her tea in one order, or still has it in her cart."""
    sold = 0
    for key in ("ann:o1", "ann:o2", "ann:o3"):
        order = await shop.orders.get(key)
        units = 1 if order and order.status == "paid" else 0
        assert await shop.payments.charged_cents(key) == units * PRICES_CENTS["tea"]
        sold += units
    assert sold <= 1, "Ann paid for the same item twice"
    assert await shop.inventory.get("tea") == Stock(available=INITIAL_STOCK - sold)
    assert len((await shop.carts.get("ann")).items) == 1 - sold
    assert not await shop.orders.list_unfinished()


async def test_double_click_buys_once(dynamo_simulation, east, browser):
    """Repeating a checkout returns the same order."""
    await browser.post("/cart/tea")
    await asyncio.gather(browser.put("/orders/o1", json=VISA), browser.put("/orders/o1", json=VISA))
    order = (await browser.put("/orders/o1", json=VISA)).json()
    assert order["status"] == "paid"
    assert (await browser.get("/orders")).json()["orders"] == [order]
    await assert_books_balance(east)


async def test_card_is_required_in_the_body_or_the_url(dynamo_simulation, browser):
    """The query parameter is deprecated, but works."""
    await browser.post("/cart/tea")
    assert (await browser.put("/orders/o1")).status_code == 422
    assert (await browser.put("/orders/o1?card=visa")).json()["status"] == "paid"


async def test_only_invalid_input_is_a_bad_request(dynamo_simulation, east, browser):
    """The customer cannot correct the shop's own problems."""
    assert (await browser.get("/orders?continuation=!")).status_code == 400
    for error in (Denied(403, "denied"), RateLimited("limit", 1), ConditionFailed()):
        east.inventory.get = AsyncMock(side_effect=error)
        assert (await browser.get("/stock/tea")).status_code == 503


async def test_session_has_a_ttl_and_ends_at_logout(dynamo_simulation, east, browser):
    """A copy of the cookie is useless afterwards."""
    token = browser.cookies["session"]
    stored = await east.client.bucket("sessions", bucket_type="shop-sessions").get(token)
    assert stored.ttl_s == pytest.approx(SESSION_TTL_S, abs=5)
    await browser.post("/logout")
    assert (await browser.get("/cart", headers={"Cookie": f"session={token}"})).status_code == 401


async def test_partition_leaves_carts_writable_and_orders_on_one_side(
    dynamo_simulation, east, west, browser
):
    """Ann's orders share their replicas, so the side with their majority lists all of them."""
    for number in range(8):
        await browser.post("/cart/tea")
        await browser.put(f"/orders/o{number}", json=VISA)
    async with dynamo_simulation.split("n1,n2", "n3,n4,n5"):
        jam = (await browser.post("/cart/jam")).json()
        rice = await west.carts.add("ann", "rice")
        pages = [await attempt(shop.orders.list_for("ann")) for shop in (east, west)]
    assert [len(page.orders) for page in pages if page] == [8]
    await dynamo_simulation.recover()
    assert (await browser.get("/cart")).json() == {**jam, rice: "rice"}


async def test_last_unit_is_sold_once(dynamo_simulation, east, west):
    """Ann and Bob check out at the same moment."""
    await east.inventory.bucket.put("tea", Stock(available=1))
    await east.carts.add("ann", "tea")
    await west.carts.add("bob", "tea")
    orders = await asyncio.gather(
        east.checkout.place_order("o1", "ann", "visa"),
        west.checkout.place_order("o2", "bob", "visa"),
    )
    assert {order.status for order in orders} == {"paid", "sold out"}
    assert await east.inventory.get("tea") == Stock(available=0)


async def test_one_of_two_simultaneous_checkouts_wins(dynamo_simulation, east, west):
    """Both servers read the same cart."""
    await east.carts.add("ann", "tea")
    await east.carts.add("ann", "jam")
    orders = await asyncio.gather(
        east.checkout.place_order("o1", "ann", "visa"),
        west.checkout.place_order("o2", "ann", "visa"),
    )
    assert {order.status for order in orders} == {"paid", "duplicate"}


async def test_recovery_can_overtake_a_slow_checkout(dynamo_simulation, east, west):
    """The original request accepts the decision that recovery has made."""
    await east.carts.add("ann", "tea")
    checkout = asyncio.create_task(east.checkout.place_order("o1", "ann", "slow"))
    await asyncio.sleep(5)
    await west.checkout.recover()  # too early to give up on the order
    assert await west.payments.charged_cents("ann:o1") == PRICES_CENTS["tea"]
    await west.checkout.recover(older_than_s=0)
    assert (await checkout).status == "abandoned"
    await assert_books_balance(west)


@pytest.mark.filterwarnings("ignore::dynamo.PartialResultWarning")
async def test_recovery_skips_unreachable_data(dynamo_simulation, west):
    """During a partition, a server still abandons every interrupted order that it can reach."""
    claims = west.client.bucket("claimed-items", bucket_type="shop-customers")
    order_ids = [f"o{number}" for number in range(8)]
    for order_id in order_ids:
        order = Order(id=order_id, customer=order_id, items={}, placed_at_s=0)
        await west.checkout.create_order(order)
    async with dynamo_simulation.split("n1,n2", "n3,n4,n5"):
        await west.checkout.recover()
        orders = [await attempt(west.orders.get(f"{name}:{name}")) for name in order_ids]
        reachable = [
            order for order in orders if order and await attempt(claims.get(order.customer))
        ]
    assert None in orders
    assert {order.status for order in reachable} == {"abandoned"}


async def test_claims_last_until_the_order_fails(dynamo_simulation, east, west):
    """A pending or paid order keeps its items, and an abandoned order releases them."""
    await east.carts.add("ann", "tea")
    checkout = asyncio.create_task(east.checkout.place_order("o1", "ann", "slow"))
    await asyncio.sleep(5)
    assert (await west.checkout.place_order("o2", "ann", "visa")).status == "duplicate"
    await west.checkout.recover(older_than_s=0)
    assert (await west.checkout.place_order("o3", "ann", "visa")).status == "paid"
    assert (await checkout).status == "abandoned"
    await assert_books_balance(west)


async def test_late_payment_of_a_cancelled_order_is_rejected(dynamo_simulation, east):
    """The payment arrives after its order has finished."""
    await east.carts.add("ann", "tea")
    await east.checkout.place_order("o1", "ann", "declined")
    assert not await east.payments.charge("ann:o1", "visa", PRICES_CENTS["tea"])
    await assert_books_balance(east)


async def test_username_has_one_owner(dynamo_simulation, east, west):
    """Two people ask for the same name. They are never both accepted, or both turned away."""
    results = await dynamo_simulation.under_faults(
        attempt(east.accounts.sign_up("alex")), attempt(west.accounts.sign_up("alex"))
    )
    assert results.count(True) <= 1
    assert results.count(False) <= 1


async def test_cart_keeps_every_change(dynamo_simulation, east, west):
    """Ann edits her cart through both servers."""
    milk = await east.carts.add("ann", "milk")

    async def replace_milk():
        await west.carts.remove("ann", [milk])
        return await west.carts.add("ann", "jam")

    tea, jam = await dynamo_simulation.under_faults(
        attempt(east.carts.add("ann", "tea")), attempt(replace_milk())
    )
    items = (await east.carts.get("ann")).items
    if tea:
        assert tea in items
    if jam:
        assert jam in items
        assert milk not in items


async def test_two_tabs_buy_an_item_once(dynamo_simulation, east, west):
    """Ann checks out in two tabs, which reach different servers. If both fail, she tries again."""
    await east.carts.add("ann", "tea")
    await dynamo_simulation.under_faults(
        attempt(east.checkout.place_order("o1", "ann", "visa")),
        attempt(west.checkout.place_order("o2", "ann", "visa")),
    )
    await west.checkout.recover(older_than_s=0)
    await west.checkout.place_order("o3", "ann", "visa")
    await assert_books_balance(west)
    assert not (await west.carts.get("ann")).items


@pytest.mark.dynamo_faults(kill_caller=True)
@pytest.mark.parametrize("card", ["visa", "declined"])
async def test_checkout_recovers_from_a_crash(dynamo_simulation, east, west, card):
    """The search kills one server at each of its requests, and the other server cleans up."""
    await east.carts.add("ann", "tea")

    async def check_out():
        try:
            return await east.checkout.place_order("o1", "ann", card)
        except DynamoError as error:
            return error

    result = await dynamo_simulation.under_faults(check_out())
    await west.checkout.recover(older_than_s=0)
    await assert_books_balance(west)
    stored = await west.orders.get("ann:o1")
    if isinstance(result, Order):
        assert stored.items == result.items
        assert result.status in ("pending", stored.status)
    elif result and result.definite:
        assert stored is None, "a definite failure left an order"
