// ioredis: `work URL` pops jobs from a list, and `produce URL` pushes the numbers of its input.

const { Redis } = require("ioredis");
const { produce, write } = require("./record.js");

const [role, url] = process.argv.slice(2);

function connect() {
  const options = process.env.WITH_TIMEOUTS ? { socketTimeout: 10_000 } : {};
  if (!url.startsWith("sentinel:")) {
    return new Redis(url, options);
  }
  const parts = url.split(";").map((part) => new URL(part));
  const sentinels = parts.map((part) => ({ host: part.hostname, port: Number(part.port) }));
  const db = Number(parts[0].pathname.slice(1));
  return new Redis({ sentinels, name: "mymaster", db, ...options });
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
