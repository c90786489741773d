// node-redis: `work URL` pops jobs from a list, and `produce URL` pushes the numbers of its input.

const { createClient, createSentinel } = require("redis");
const { produce, write } = require("./record.js");
const { sentinelOptions } = require("./sentinel.js");

const [role, url] = process.argv.slice(2);

function create() {
  const sentinel = sentinelOptions(url);
  if (!sentinel) {
    return createClient({ url });
  }
  return createSentinel({
    name: sentinel.name,
    sentinelRootNodes: sentinel.sentinels,
    nodeClientOptions: { database: sentinel.db },
    scanInterval: process.env.WITH_TIMEOUTS ? 10_000 : undefined,
  });
}

async function main() {
  const client = create();
  client.on("error", console.error);
  await client.connect();
  while (role === "work") {
    const popped = await client.blPop("jobs", 0).catch(console.error);
    if (popped) {
      write("ran", popped.element);
    }
  }
  await produce((job) => client.rPush("jobs", job));
}

main();
