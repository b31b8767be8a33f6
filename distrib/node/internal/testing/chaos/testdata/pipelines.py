"""Uses the default pipeline of redis-py in database 1, and then clears that. The arguments are a host and a port."""

import sys

import redis

client = redis.Redis(sys.argv[1], int(sys.argv[2]), db=1)
assert client.pipeline().set("from", 10).incr("to").hset("user", "name", "ada").expire("user", 600).execute() == [True, 1, 1, True]

attempts = []


def transfer(pipe):
    attempts.append(int(pipe.get("from")))
    if len(attempts) == 1:
        client.incr("from")
    pipe.multi()
    pipe.set("from", 0).incrby("to", attempts[-1])


assert client.transaction(transfer, "from", "to") == [True, 12]
assert attempts == [10, 11]
assert client.flushdb()
