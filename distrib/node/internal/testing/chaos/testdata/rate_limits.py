"""Uses the moving and sliding windows of limits in database 1, and then clears that. The arguments are a host and a port."""

import sys

import limits
import redis

url = f"redis://{sys.argv[1]}:{sys.argv[2]}/1"
client = redis.from_url(url)
storage = limits.storage.storage_from_string(url)
limit = limits.parse("3/hour")

for strategy in (limits.strategies.MovingWindowRateLimiter, limits.strategies.SlidingWindowCounterRateLimiter):
    limiter = strategy(storage)
    assert [limiter.hit(limit, "ada") for _ in range(5)] == [True, True, True, False, False]
    assert not limiter.test(limit, "ada")
    assert limiter.hit(limit, "bob")
    assert limiter.get_window_stats(limit, "bob")[1] == 2
    limiter.clear(limit, "ada")
    assert limiter.hit(limit, "ada")

# A shorter TTL ends the current sliding window, so the next hit renames it.
[current] = client.keys("*{*bob*}")
assert client.expire(current, 3000)
assert limiter.hit(limit, "bob")
assert client.mget(client.keys("*{*bob*}*")) == [b"1", b"1"]
assert client.flushdb()
