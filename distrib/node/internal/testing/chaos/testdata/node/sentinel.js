// Increments new keys through Sentinel until it is killed. See sentinelClient in sentinel_test.go.
import { readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import Redis from "ioredis";

const [prefix, workers, ca, token, first] = process.argv.slice(2);
const [host, port] = first.split(":");
const tls = { ca: readFileSync(ca) };
const client = new Redis({
  name: "cambium",
  sentinels: [{ host, port: Number(port) }],
  password: token,
  sentinelPassword: token,
  tls,
  sentinelTLS: tls,
  enableTLSForSentinelMode: true,
});
client.on("error", () => {}); // the commands report the errors that matter

async function work(worker) {
  for (let n = 0; ; n++) {
    const key = `${prefix}${worker}/${n}`;
    console.log(key, await client.incr(key).then(String, (error) => `error: ${error.message}`));
    await setTimeout(20);
  }
}

for (let worker = 0; worker < Number(workers); worker++) {
  work(worker);
}
