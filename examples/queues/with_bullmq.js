// BullMQ: `work URL` runs a worker, and `produce URL` adds a job for each number of its input.

const { Queue, Worker } = require("bullmq");
const { produce, write } = require("./record.js");
const { sentinelOptions } = require("./sentinel.js");

const [role, url] = process.argv.slice(2);
const options = { connection: sentinelOptions(url) ?? { url } };

if (role === "work") {
  new Worker("jobs", async (job) => write("ran", job.data), options).on("error", console.error);
} else {
  const queue = new Queue("jobs", options).on("error", console.error);
  produce((job) => queue.add("job", job));
}
