"""Popular libraries work unchanged on a cluster with default settings.

Each test exercises the main use of one library, which is given only an address. A failure means
that a change of defaults or behaviour breaks existing applications, so do not repair it by
configuring the cluster or the library.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import flask
import pytest
import pytest_asyncio
import redis
from django.core.cache.backends.redis import RedisCache
from django.test.utils import override_settings
from django_redis.cache import RedisCache as DjangoRedisCache
from flask_caching import Cache
from flask_limiter import Limiter
from flask_session import Session

from tests.support.forked_cluster import ForkedCluster
from tests.support.processes import free_base_port

pytestmark = pytest.mark.cluster

NODES = 3
VALUES = {f"key{number}": {"number": number} for number in range(8)}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    home = tmp_path_factory.mktemp("libraries") / "data"
    base_port = free_base_port(NODES)
    async with ForkedCluster(home, nodes=NODES, base_port=base_port, serves_redis=True) as started:
        yield started


@pytest.fixture
def urls(cluster):
    """The URL of database 0 on each node. The tests share it, and use different keys."""
    return [f"redis://127.0.0.1:{node.config.redis_port}/0" for node in cluster.nodes.values()]


@pytest.fixture
def stores(urls):
    """A redis-py client for each node."""
    with ExitStack() as stack:
        yield [stack.enter_context(redis.from_url(url)) for url in urls]


def test_redis_py_default_pipeline_writes_several_keys(stores):
    pipeline = stores[0].pipeline()
    pipeline.hset("job:1", mapping={"state": "new"}).expire("job:1", 600)
    pipeline.rpush("jobs", "1").sadd("queues", "jobs").incr("enqueued")
    assert pipeline.execute() == [1, True, 1, 1, 1]

    assert stores[1].blpop("jobs", timeout=1) == (b"jobs", b"1")
    assert stores[1].hgetall("job:1") == {b"state": b"new"}
    assert 0 < stores[1].ttl("job:1") <= 600


def test_redis_py_transaction_repeats_after_a_watched_key_changes(stores):
    stores[0].mset({"ann": 10, "bob": 0})
    balances_read = []

    def move_everything(pipeline):
        balance = int(pipeline.get("ann"))
        if not balances_read:
            stores[1].incrby("ann", 5)
        balances_read.append(balance)
        pipeline.multi()
        pipeline.decrby("ann", balance).incrby("bob", balance)

    stores[0].transaction(move_everything, "ann")
    assert balances_read == [10, 15]
    assert stores[2].mget("ann", "bob") == [b"0", b"15"]


def test_redis_py_lock_excludes_clients_of_other_nodes(stores):
    rival = stores[1].lock("lock", timeout=600)
    with stores[0].lock("lock", timeout=600) as held:
        assert held.extend(60)
        assert not rival.acquire(blocking=False)
    assert rival.acquire(blocking=False)


@pytest.mark.parametrize("backend", [RedisCache, DjangoRedisCache], ids=["django", "django-redis"])
@override_settings()
def test_django_cache_writes_and_deletes_several_keys(urls, backend):
    cache = backend(urls[0], {"KEY_PREFIX": backend.__module__})
    cache.set_many(VALUES)
    assert cache.get_many(VALUES) == VALUES
    assert not cache.add("key0", "other")
    assert cache.touch("key0", 600)

    cache.delete_many(list(VALUES)[1:])
    assert cache.get_many(VALUES) == {"key0": VALUES["key0"]}

    assert cache.add("hits", 0)
    with ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(cache.incr, ["hits"] * 12)) == list(range(1, 13))

    cache.clear()
    assert cache.get_many(["key0", "hits"]) == {}


def test_flask_caching_memoizes_and_clears(urls):
    app = flask.Flask(__name__)
    cache = Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": urls[0]})
    computed = []

    @cache.memoize()
    def square(number):
        computed.append(number)
        return number * number

    with app.app_context():
        assert [square(3), square(3)] == [9, 9]
        cache.delete_memoized(square)
        assert square(3) == 9
        assert computed == [3, 3]

        cache.set_many(VALUES)
        assert cache.get_dict(*VALUES) == VALUES
        assert cache.delete_many("key0", "key1") == ["key0", "key1"]
        cache.clear()
        assert cache.get_many(*VALUES) == [None] * len(VALUES)


def site_with_sessions(store):
    app = flask.Flask(__name__)
    app.config.update(TESTING=True, SESSION_TYPE="redis", SESSION_REDIS=store)
    Session(app)

    @app.route("/user", methods=["GET", "PUT", "DELETE"])
    def user():
        if flask.request.method == "PUT":
            flask.session["user"] = flask.request.get_data(as_text=True)
        elif flask.request.method == "DELETE":
            flask.session.clear()
        return flask.session.get("user", "nobody")

    return app.test_client()


def test_flask_session_shares_login_and_logout_between_nodes(stores):
    first = site_with_sessions(stores[0])
    second = site_with_sessions(stores[1])
    first.put("/user", data="ann")
    second.set_cookie("session", first.get_cookie("session").value)
    assert second.get("/user").text == "ann"

    first.delete("/user")
    assert second.get("/user").text == "nobody"


def site_with_rate_limit(url):
    app = flask.Flask(__name__)
    app.testing = True
    Limiter(lambda: "ann", app=app, storage_uri=url, default_limits=["2/day"])
    app.add_url_rule("/", "home", lambda: "hello")
    return app.test_client()


def test_flask_limiter_counts_requests_through_all_nodes(urls):
    statuses = [site_with_rate_limit(url).get("/").status_code for url in urls]
    assert statuses == [200, 200, 429]
