// BullMQ: `work URL` runs a worker, and `produce URL` adds a job for each number of its input.

const { appendFileSync } = require("node:fs");
const { createInterface } = require("node:readline");
const { Queue, Worker } = require("bullmq");

const [role, url] = process.argv.slice(2);
const options = { connection: { url } };

/** Appends a line to the record, as record.py does. @type {(event: string, job: string) => void} */
const write = (event, job) => appendFileSync("record", `${event} ${job} ${process.env.PROGRAM}\n`);

async function produce() {
  const queue = new Queue("jobs", options).on("error", console.error);
  for await (const job of createInterface({ input: process.stdin })) {
    try {
      await queue.add("job", job);
      write("acknowledged", job);
    } catch (error) {
      console.error(error);
      write("error", job);
    }
  }
}

if (role === "work") {
  new Worker("jobs", async (job) => write("ran", job.data), options).on("error", console.error);
} else {
  produce();
}
