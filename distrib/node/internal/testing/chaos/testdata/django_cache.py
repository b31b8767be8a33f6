"""Uses and clears Django's own cache and that of django-redis in database 1. The arguments are a host and a port."""
import sys

from django.conf import settings
from django.core.cache import cache, caches

location = f"redis://{sys.argv[1]}:{sys.argv[2]}/1"
settings.configure(CACHES={
    "default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": location},
    "builtin": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": location},
})

for backend in (caches["builtin"], cache):
    values = {f"page{i}": i for i in range(200)}
    backend.set_many(values, 600)
    assert backend.get_many(values) == values
    assert 0 < cache.ttl("page7") <= 600
    backend.delete_many(values)
    assert backend.get_many(values) == {}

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
