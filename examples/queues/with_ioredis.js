// ioredis: `work URL` pops jobs from a list, and `produce URL` pushes the numbers of its input.

const { Redis } = require("ioredis");
const { produce, write } = require("./record.js");
const { sentinelOptions } = require("./sentinel.js");

const [role, url] = process.argv.slice(2);

function connect() {
  const options = process.env.WITH_TIMEOUTS ? { socketTimeout: 10_000 } : {};
  const sentinel = sentinelOptions(url);
  return sentinel ? new Redis({ ...sentinel, ...options }) : new Redis(url, options);
}

const client = connect().on("error", console.error);

async function work() {
  for (;;) {
    const popped = await client.blpop("jobs", 0).catch(console.error);
    if (popped) {
      write("ran", popped[1]);
    }
  }
}

if (role === "work") {
  work();
} else {
  produce((job) => client.rpush("jobs", job));
}
