// Runs Redis libraries with their default settings. The arguments are the addresses of two nodes.
import assert from "node:assert/strict";
import { RedisStore } from "connect-redis";
import Redis from "ioredis";
import limiters from "rate-limiter-flexible";
import { createClient } from "redis";
import { Semaphore } from "redis-semaphore";

const [first, second] = process.argv.slice(2).map((addr) => `redis://${addr}`);
const io = new Redis(first);
const node = await createClient({ url: second }).connect();

assert.equal(await io.set("js", "1", "EX", 3600), "OK");
assert.deepEqual(await io.multi().incr("js").get("js").exec(), [[null, 2], [null, "2"]]);
assert.deepEqual(await io.pipeline().set("js2", "a").mget("js", "js2").exec(), [[null, "OK"], [null, ["2", "a"]]]);
console.log("ioredis: ok");

assert.equal(await node.incr("js"), 3);
assert.deepEqual(await node.multi().incr("js").persist("js").exec(), [4, 1]);
const keys = await Array.fromAsync(node.scanIterator({ MATCH: "js*" }));
assert.deepEqual(keys.flat().sort(), ["js", "js2"]);
console.log("node-redis: ok");

const store = new RedisStore({ client: node });
const session = { cookie: { expires: new Date(Date.now() + 3600_000).toISOString() }, user: "ada" };
await store.set("one", session);
await store.set("two", session);
await store.touch("one", session);
assert.deepEqual(await store.get("one"), session);
assert.equal((await store.all()).length, 2);
await store.destroy("one");
assert.equal(await store.length(), 1);
await store.clear();
assert.equal(await store.length(), 0);
console.log("connect-redis: ok");

// Two limiters on different nodes share 5 points among 12 concurrent requests.
const pair = [{ storeClient: io }, { storeClient: node, useRedisPackage: true }].map(
  (options) => new limiters.RateLimiterRedis({ ...options, points: 5, duration: 3600 }),
);
const results = await Promise.allSettled(Array.from({ length: 12 }, (_, i) => pair[i % 2].consume("user")));
assert.equal(results.filter((r) => r.status === "fulfilled").length, 5);
assert.deepEqual(results.filter((r) => r.reason instanceof Error), []);
for (const limiter of pair) assert.equal((await limiter.get("user")).consumedPoints, 12);
await pair[0].block("user", 60);
await pair[1].delete("user");
assert.equal((await pair[0].consume("user")).remainingPoints, 4);
console.log("rate-limiter-flexible: ok");

const other = new Redis(second);
const semaphores = [io, other, io].map((client) => new Semaphore(client, "slots", 2, { acquireAttemptsLimit: 1 }));
await semaphores[0].acquire();
await semaphores[1].acquire();
assert.equal(await semaphores[2].tryAcquire(), false);
await semaphores[1].release();
await semaphores[2].acquire();
await Promise.all([semaphores[0].release(), semaphores[2].release()]);
console.log("redis-semaphore: ok");

await other.quit();
await io.quit();
await node.close();
