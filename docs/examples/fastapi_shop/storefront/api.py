"""The shop's HTTP routes."""

from typing import Annotated

from fastapi import APIRouter, Body, Cookie, Depends, HTTPException, Path, Query, Request, Response

from storefront.inventory import PRICES_CENTS, Stock
from storefront.orders import Order, OrderPage
from storefront.shop import Shop

router = APIRouter()


async def _current_shop(request: Request) -> Shop:
    shop: Shop = request.app.state.shop
    return shop


CurrentShop = Annotated[Shop, Depends(_current_shop)]
Name = Annotated[str, Path(pattern=r"^[a-z0-9-]{1,64}$")]
Token = Annotated[str, Cookie(max_length=64)]


async def _require_login(shop: CurrentShop, session: Token = "") -> str:
    if session and (customer := await shop.accounts.find_customer(session)):
        return customer
    raise HTTPException(401, "please log in")


async def _require_product(product: str) -> str:
    if product not in PRICES_CENTS:
        raise HTTPException(404, f"unknown product; choose from {', '.join(PRICES_CENTS)}")
    return product


async def _require_card(
    card: Annotated[str | None, Body(embed=True)] = None,
    card_in_url: Annotated[str | None, Query(alias="card", deprecated=True)] = None,
) -> str:
    # Prefer the body, because servers and proxies write URLs to their logs.
    if card is not None:
        return card
    if card_in_url is not None:
        return card_in_url
    raise HTTPException(422, 'the card is missing; send a JSON body such as {"card": "visa"}')


Card = Annotated[str, Depends(_require_card)]
Customer = Annotated[str, Depends(_require_login)]
Product = Annotated[str, Depends(_require_product)]


@router.post("/users/{name}", status_code=204)
async def sign_up(shop: CurrentShop, name: Name) -> None:
    """Register a username."""
    if not await shop.accounts.sign_up(name):
        raise HTTPException(409, "this username is taken")


@router.post("/login/{name}", status_code=204)
async def log_in(shop: CurrentShop, name: Name, response: Response) -> None:
    """Start a session, and set its cookie."""
    token = await shop.accounts.log_in(name)
    if token is None:
        raise HTTPException(401, "unknown user; please sign up")
    response.set_cookie("session", token, httponly=True)


@router.post("/logout", status_code=204)
async def log_out(shop: CurrentShop, response: Response, session: Token = "") -> None:
    """End the current session."""
    if session:
        await shop.accounts.log_out(session)
    response.delete_cookie("session")


@router.get("/stock/{product}")
async def show_stock(shop: CurrentShop, product: Product) -> Stock:
    """Show the available units of a product."""
    return await shop.inventory.get(product)


@router.get("/cart")
async def show_cart(shop: CurrentShop, customer: Customer) -> dict[str, str]:
    """Show the product of each item in the cart, by item ID."""
    return (await shop.carts.get(customer)).items


@router.post("/cart/{product}")
async def add_item(shop: CurrentShop, customer: Customer, product: Product) -> dict[str, str]:
    """Add one unit of a product to the cart, and return the new item."""
    item_id = await shop.carts.add(customer, product)
    return {item_id: product}


@router.delete("/cart/items/{item_id}", status_code=204)
async def remove_item(shop: CurrentShop, customer: Customer, item_id: Name) -> None:
    """Remove an item from the cart."""
    await shop.carts.remove(customer, [item_id])


@router.put("/orders/{order_id}")
async def place_order(shop: CurrentShop, customer: Customer, order_id: Name, card: Card) -> Order:
    """Buy the items in the cart. The caller chooses the ID, so a double click buys them once."""
    placed = await shop.checkout.place_order(order_id, customer, card)
    order = placed or await shop.orders.get(f"{customer}:{order_id}")
    if order is None:
        raise HTTPException(409, "the cart is empty")
    return order


@router.get("/orders")
async def list_orders(
    shop: CurrentShop, customer: Customer, continuation: str | None = None
) -> OrderPage:
    """List the customer's orders."""
    return await shop.orders.list_for(customer, continuation)
