"""Python libraries that were written for Redis work on the keyspace `strong` unchanged.

Each library gets a URL and otherwise keeps its default settings. The second tier uses one node,
which has no elections that could fail a command. The third tier repeats the tests on three nodes.
"""

import importlib
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType
from typing import Any, TypeVar

import pytest
import redis

from dynakv.testing import Cluster

pytestmark = pytest.mark.slow

T = TypeVar("T")
THREADS = 20
HOUR_S = 3600
DJANGO_BACKENDS = {
    "django": "django.core.cache.backends.redis.RedisCache",
    "django_redis": "django_redis.cache.RedisCache",
}


@pytest.fixture(scope="module", params=[1, pytest.param(3, marks=pytest.mark.nightly)])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with Cluster(request.param, proxies=False) as running:
        yield running


@pytest.fixture
def url(cluster: Cluster) -> str:
    return f"{cluster.redis_url}/1"


@pytest.fixture
def client(url: str) -> Iterator[redis.Redis]:
    with redis.Redis.from_url(url) as connected:
        yield connected


@pytest.fixture
def key() -> str:
    """Return a key that no other test uses."""
    return uuid.uuid4().hex


def library(name: str) -> ModuleType:
    """Import a module of the extra `apps`, or skip the test."""
    pytest.importorskip(name.partition(".")[0], reason=f"{name} needs pip install '.[apps]'")
    return importlib.import_module(name)


def concurrently(function: Callable[[], T], times: int) -> list[T]:
    with ThreadPoolExecutor(THREADS) as threads:
        return list(threads.map(lambda _: function(), range(times)))


# --- Django ----------------------------------------------------------------------------------


@pytest.fixture(params=DJANGO_BACKENDS)
def django_cache(request: pytest.FixtureRequest, url: str) -> Iterator[Any]:
    """Yield Django's default cache, with Django's own Redis backend or with django-redis."""
    library(request.param)
    settings = library("django.conf").settings
    if not settings.configured:
        settings.configure(
            SECRET_KEY="test", SESSION_ENGINE="django.contrib.sessions.backends.cache"
        )
    caches = {"default": {"BACKEND": DJANGO_BACKENDS[request.param], "LOCATION": url}}
    with library("django.test").override_settings(CACHES=caches):
        yield library("django.core.cache").cache


def test_django_cache(django_cache: Any, key: str) -> None:
    cache = django_cache
    assert cache.add(key, {"a": 1})
    assert not cache.add(key, "other")
    assert cache.get(key) == {"a": 1}
    assert cache.touch(key, HOUR_S)
    assert not cache.touch(key + "absent")
    assert cache.delete(key)
    assert not cache.has_key(key)
    assert cache.get_or_set(key, 7) == 7
    assert cache.decr(key, 2) == 5
    with pytest.raises(ValueError, match="not found"):
        cache.incr(key + "absent")
    values = {f"{key}:{i}": i for i in range(20)}
    cache.set_many(values)
    assert cache.get_many([*values, key + "absent"]) == values
    cache.delete_many(list(values)[1:])
    assert cache.get_many(values) == {f"{key}:0": 0}
    cache.clear()
    assert cache.get(key) is None


def test_200_concurrent_increments_in_django_give_200(django_cache: Any, key: str) -> None:
    django_cache.set(key, 0, HOUR_S)
    assert sorted(concurrently(lambda: django_cache.incr(key), 200)) == list(range(1, 201))
    assert django_cache.get(key) == 200


@pytest.mark.usefixtures("django_cache")
def test_django_sessions() -> None:
    store = library("django.contrib.sessions.backends.cache").SessionStore
    session = store()
    session["user"] = "ada"
    session.save()
    first_key = session.session_key
    assert store(first_key)["user"] == "ada"
    session.cycle_key()  # Django does this at every login.
    assert store(session.session_key)["user"] == "ada"
    assert "user" not in store(first_key)
    second_key = session.session_key
    session.flush()
    assert not store().exists(second_key)


@pytest.mark.parametrize("django_cache", ["django_redis"], indirect=True)
def test_the_additional_methods_of_django_redis(django_cache: Any, key: str) -> None:
    cache = django_cache
    cache.set_many({f"{key}:a": 1, f"{key}:b": 2}, HOUR_S)
    assert 0 < cache.ttl(f"{key}:a") <= HOUR_S
    assert cache.persist(f"{key}:a")
    assert cache.ttl(f"{key}:a") is None
    assert sorted(cache.keys(f"{key}:*")) == [f"{key}:a", f"{key}:b"]
    assert cache.delete_pattern(f"{key}:*") == 2
    with cache.lock(key):
        assert not cache.lock(key).acquire(blocking=False)


# --- Other caches and rate limiters ----------------------------------------------------------


def test_flask_caching(url: str, key: str) -> None:
    config = {"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": url}
    cache_class = library("flask_caching").Cache
    app = library("flask").Flask(__name__)
    cache = cache_class(app, config=config)
    app.add_url_rule(f"/{key}", "page", cache.cached()(lambda: uuid.uuid4().hex))
    page = app.test_client().get(f"/{key}").text
    assert app.test_client().get(f"/{key}").text == page
    with app.app_context():
        memoized = cache.memoize()(lambda name: f"{name} {uuid.uuid4()}")
        first = memoized("a")
        assert memoized("a") == first
        cache.delete_memoized(memoized)
        assert memoized("a") != first
        assert cache.add(key, 1)
        assert not cache.add(key, 2)
        cache.set_many({key + "a": 1, key + "b": 2})
        assert cache.get_many(key + "a", key + "b") == [1, 2]
        assert [cache.cache.inc(key + "count") for _ in range(2)] == [1, 2]
        cache.clear()
    assert app.test_client().get(f"/{key}").text != page


@pytest.mark.parametrize(
    "options",
    [{}, {"distributed_lock": True, "thread_local_lock": False, "redis_expiration_time": HOUR_S}],
    ids=["default", "distributed lock"],
)
def test_dogpile_cache(url: str, key: str, options: dict[str, object]) -> None:
    region = library("dogpile.cache").make_region()
    region.configure("dogpile.cache.redis", arguments={"url": url, **options})
    values = concurrently(lambda: region.get_or_create(key, uuid.uuid4), THREADS)
    assert len(set(values)) == 1
    region.set_multi({key + "a": 1, key + "b": 2})
    assert region.get_multi([key + "a", key + "b"]) == [1, 2]
    region.delete_multi([key, key + "a"])
    assert region.get_or_create(key, lambda: "new") == "new"


def test_the_fixed_window_strategy_of_limits(url: str, key: str) -> None:
    limits = library("limits")
    storage = limits.storage.storage_from_string(url)
    limiter = limits.strategies.FixedWindowRateLimiter(storage)
    limit = limits.parse("10/hour")
    assert storage.check()
    assert concurrently(lambda: limiter.hit(limit, key), 40).count(True) == 10
    assert limiter.get_window_stats(limit, key).remaining == 0
    assert 0 < storage.get_connection().ttl(storage.prefixed_key(limit.key_for(key))) <= HOUR_S
    limiter.clear(limit, key)
    assert limiter.test(limit, key)


# --- redis-py --------------------------------------------------------------------------------


def test_the_lock_of_redis_py_protects_a_read_modify_write(client: redis.Redis, key: str) -> None:
    def increment() -> None:
        with client.lock(key + "lock", timeout=HOUR_S, sleep=0.01) as lock:
            value: Any = client.get(key)
            assert lock.extend(1)
            assert lock.reacquire()
            client.set(key, int(value or 0) + 1)

    concurrently(increment, 8)
    assert client.get(key) == b"8"
    assert not client.exists(key + "lock")


def test_the_default_pipeline_of_redis_py_is_atomic(client: redis.Redis, key: str) -> None:
    def transfer() -> int:
        pipeline = client.pipeline()
        pipeline.decr(key + "from")
        pipeline.incr(key + "to")
        return sum(pipeline.execute())

    assert concurrently(transfer, 100) == [0] * 100
    assert client.mget(key + "from", key + "to") == [b"-100", b"100"]
