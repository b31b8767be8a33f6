"""Uses and clears a cache of django-redis in database 1. The arguments are a host and a port."""
import sys

try:
    import django_redis  # noqa: F401
    from django.conf import settings
except ImportError:
    sys.exit(3)

location = f"redis://{sys.argv[1]}:{sys.argv[2]}/1"
settings.configure(CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": location}})
from django.core.cache import cache

cache.set("user", {"name": "ada"}, 600)
assert cache.get("user") == {"name": "ada"}
assert 0 < cache.ttl("user") <= 600
assert cache.add("visits", 1)
assert not cache.add("visits", 5)
assert cache.incr("visits") == 2
assert cache.get_many(["visits", "absent"]) == {"visits": 2}
assert sorted(cache.iter_keys("*")) == ["user", "visits"]
with cache.lock("lock", timeout=600):
    assert not cache.lock("lock").acquire(blocking=False)
cache.clear()
assert cache.get("user") is None
