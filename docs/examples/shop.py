"""A small shop on aiohttp. It works while nothing fails, and has three usual mistakes."""

from collections.abc import AsyncIterator

import redis.asyncio as redis
from aiohttp import web
from aiohttp.typedefs import Handler

from dynamo import JSON, Client, ConditionFailed, DynamoError

ATTEMPTS = 3


class Shop:
    """One server of the shop. Each talks to a node of its own."""

    def __init__(self, url: str, redis_url: str) -> None:
        self.client = Client([url])
        self.redis = redis.from_url(redis_url, socket_timeout=2)
        self.carts = self.client.bucket("carts", codec=JSON)
        self.users = self.client.bucket("users", codec=JSON)

    async def set_up(self) -> None:
        """Runs when the server starts."""

    # Mistake 1: a read during a split can miss items. The put then overwrites them, or leaves
    # siblings that nothing merges.

    async def add_item(self, user: str, item: str) -> None:
        await self.carts.put(user, [*await self.cart(user), item])

    async def cart(self, user: str) -> list[str]:
        return (await self.carts.get(user)).value or []

    # Mistake 2: a name has one owner, but a sloppy read on one side of a split misses new users.

    async def sign_up(self, user: str) -> None:
        await self.users.put(user, {"name": user}, if_none_match=True)

    async def is_user(self, user: str) -> bool:
        return bool(await self.users.get(user))

    # Mistake 3: a command whose reply was lost may have had its effect, and a retry adds it again.

    async def record_payment(self, order: str, cents: int) -> None:
        await self.redis.incrby("revenue", cents)

    async def revenue(self) -> int:
        return int(await self.redis.get("revenue") or 0)

    async def pay(self, order: str, cents: int) -> None:
        for attempts_left in reversed(range(ATTEMPTS)):
            try:
                return await self.record_payment(order, cents)
            except redis.RedisError:
                if not attempts_left:
                    raise


def web_app(shop: Shop) -> web.Application:
    """The shop's routes. They answer 409 for a name that is taken, and 503 if the store fails."""
    routes = web.RouteTableDef()

    @routes.post("/carts/{user}/{item}")
    async def add_item(request: web.Request) -> web.Response:
        return web.json_response(await shop.add_item(**request.match_info))

    @routes.get("/carts/{user}")
    async def cart(request: web.Request) -> web.Response:
        return web.json_response(await shop.cart(**request.match_info))

    @routes.post("/users/{user}")
    async def sign_up(request: web.Request) -> web.Response:
        return web.json_response(await shop.sign_up(**request.match_info))

    @routes.get("/users/{user}")
    async def log_in(request: web.Request) -> web.Response:
        return web.Response(status=200 if await shop.is_user(**request.match_info) else 404)

    @routes.post("/payments")
    async def pay(request: web.Request) -> web.Response:
        return web.json_response(await shop.pay(**await request.json()))

    @routes.get("/revenue")
    async def revenue(_: web.Request) -> web.Response:
        return web.json_response(await shop.revenue())

    @web.middleware
    async def unavailable(request: web.Request, handler: Handler) -> web.StreamResponse:
        try:
            return await handler(request)
        except ConditionFailed:
            return web.Response(status=409, text="the name is taken")
        except (DynamoError, redis.RedisError) as error:
            return web.Response(status=503, text=str(error))

    async def connected(_: web.Application) -> AsyncIterator[None]:
        async with shop.client, shop.redis:
            await shop.set_up()
            yield

    app = web.Application(middlewares=[unavailable])
    app.add_routes(routes)
    app.cleanup_ctx.append(connected)
    return app
