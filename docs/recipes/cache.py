"""A cold cache before a slow source, under load: `python cache.py`."""

import os
import secrets
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from dynamo import JSON, SyncClient

client = SyncClient(os.environ.get("DYNAMO_NODES", "http://127.0.0.1:8098").split(","))
prices = client.bucket("prices", codec=JSON)
queries: list[str] = []


def query(product: str) -> object:
    """The slow source."""
    queries.append(product)
    time.sleep(0.5)
    return {"product": product, "cents": 250}


def price_by_hand(product: str) -> object:
    """Every caller that misses asks the source."""
    price = prices.get(product).value
    if price is None:
        price = query(product)
        prices.put(product, price, ttl_s=60, ttl_jitter=0.1)
    return price


def price_loaded_once(product: str) -> object:
    """One caller asks the source, and the others wait for it."""
    return prices.get_or_load(product, lambda: query(product), ttl_s=60, ttl_jitter=0.1)


def start_cold(price_of: Callable[[str], object]) -> None:
    """Ask for 4 new products 200 times, from 40 threads."""
    queries.clear()
    products = [secrets.token_hex(4) for _ in range(4)]
    with ThreadPoolExecutor(40) as threads:
        answers = list(threads.map(price_of, products * 50))
    print(f"{price_of.__name__}: {len(answers)} answers, {len(queries)} queries")


if __name__ == "__main__":
    prices.set_properties({"last_write_wins": True})
    start_cold(price_by_hand)
    start_cold(price_loaded_once)
