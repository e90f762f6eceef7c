"""Finds the mistake in `prices/views.py`. It needs `pip install django pytest-django redis`.

pytest docs/examples/django_prices -k mistaken
pytest docs/examples/django_prices -k fixed
"""

import pytest
from prices.models import Product


@pytest.fixture(autouse=True)
def cache_on_dynamo(settings, dynamo_simulation):
    """Point Django's cache at a simulated node."""
    backend = "django.core.cache.backends.redis.RedisCache"
    settings.CACHES = {
        "default": {"BACKEND": backend, "LOCATION": dynamo_simulation.redis_url("n1")}
    }


@pytest.mark.django_db
@pytest.mark.parametrize("view", ["mistaken", "fixed"])
def test_a_page_shows_the_new_price(dynamo_simulation, client, view):
    """Each run begins with an empty database and an empty cluster."""
    Product.objects.create(name="tea", cents=300)
    assert client.get(f"/{view}/tea").content == b"tea costs 300"
    dynamo_simulation.under_faults(lambda: client.post("/prices/tea/350"))
    assert client.get(f"/{view}/tea").content == b"tea costs 350"
