"""Uses the moving window of limits in database 1, and then clears that. The arguments are a host and a port."""

import sys

try:
    import limits
    import redis
except ImportError:
    sys.exit(3)

url = f"redis://{sys.argv[1]}:{sys.argv[2]}/1"
storage = limits.storage.storage_from_string(url)
limiter = limits.strategies.MovingWindowRateLimiter(storage)
limit = limits.parse("3/hour")

assert [limiter.hit(limit, "ada") for _ in range(5)] == [True, True, True, False, False]
assert not limiter.test(limit, "ada")
assert limiter.hit(limit, "bob")
assert limiter.get_window_stats(limit, "bob")[1] == 2
limiter.clear(limit, "ada")
assert limiter.hit(limit, "ada")
assert redis.from_url(url).flushdb()
