"""Shows a product's page from the cache, and changes its price."""

from contextlib import suppress

from django.core.cache import cache
from django.db.models import F
from django.http import HttpRequest, HttpResponse
from django.urls import path
from redis import RedisError

from prices.models import Product


def change_price(_: HttpRequest, name: str, cents: int) -> HttpResponse:
    """An outage of the cache must not stop the shop, so its errors are ignored."""
    Product.objects.filter(name=name).update(cents=cents, version=F("version") + 1)
    with suppress(RedisError):
        cache.delete(f"page:{name}")
    return HttpResponse()


def show_mistaken(_: HttpRequest, name: str) -> HttpResponse:
    """If the delete above has failed, this shows the old price for an hour."""
    return _show(Product.objects.get(name=name), f"page:{name}")


def show_fixed(_: HttpRequest, name: str) -> HttpResponse:
    """Each version has a key of its own, so nothing has to be deleted."""
    product = Product.objects.get(name=name)
    return _show(product, f"page:{name}:{product.version}")


def _show(product: Product, key: str) -> HttpResponse:
    return HttpResponse(cache.get_or_set(key, f"{product.name} costs {product.cents}", 3600))


urlpatterns = [
    path("prices/<name>/<int:cents>", change_price),
    path("mistaken/<name>", show_mistaken),
    path("fixed/<name>", show_fixed),
]
