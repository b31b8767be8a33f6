"""Increments new keys through Sentinel until it is killed. See sentinelClient in sentinel_test.go."""

import itertools
import os
import sys
import threading
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

prefix, workers, ca, token, *addresses = sys.argv[1:]
settings = {"socket_timeout": 3, "password": token, "ssl": True, "ssl_ca_certs": ca}
sentinel = redis.Sentinel(
    [(host, int(port)) for host, port in (address.split(":") for address in addresses)],
    # By default, redis-py retries a dead Sentinel for up to 14 seconds before it asks the next.
    sentinel_kwargs=settings | {"retry": Retry(NoBackoff(), 0)},
    **settings,
)
client = sentinel.master_for("cambium")


def work(worker):
    for n in itertools.count():
        key = f"{prefix}{worker}/{n}"
        try:
            line = f"{key} {client.incr(key)}"
        except redis.RedisError as error:
            line = f"{key} error: {error}"
        os.write(1, f"{line}\n".encode())
        time.sleep(0.02)


for worker in range(int(workers)):
    threading.Thread(target=work, args=[worker]).start()
