// Adds empty jobs to BullMQ and works on them: bullmq.js PORT CONCURRENCY BACKLOG WARM_UP SECONDS
// It reports as measurement.py expects, and fails unless each job was completed exactly once.

const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const TIMEOUT_MS = 120_000;
const CHECK_MS = 10;

const [port, concurrency, backlog, warmUpJobs, seconds] = process.argv.slice(2).map(Number);
const connection = { host: "127.0.0.1", port };
const queue = new Queue("jobs", { connection });
const worker = new Worker("jobs", async () => {}, { connection, concurrency });

/** The numbers of the jobs that aren't completed yet. */
const pending = new Set();
/** Wakes the producers that wait for a shorter backlog. @type {((value?: unknown) => void)[]} */
const wakers = [];
let added = 0;
let completed = 0;
let isProducing = true;

/** @param {unknown} error */
function fail(error) {
  console.error(error);
  process.exit(1);
}

/** @param {string} what @param {() => boolean} isDone */
async function waitFor(what, isDone) {
  const timer = setTimeout(() => fail(`timed out waiting for ${what}`), TIMEOUT_MS);
  while (!isDone()) {
    await sleep(CHECK_MS);
  }
  clearTimeout(timer);
}

async function produce() {
  while (isProducing) {
    if (pending.size >= backlog) {
      await new Promise((wake) => wakers.push(wake));
      continue;
    }
    added += 1;
    pending.add(added);
    await queue.add("job", added, { removeOnComplete: true });
  }
}

/** @param {{data: number}} job */
function complete(job) {
  const wasPending = pending.delete(job.data);
  if (!wasPending) {
    fail(`job ${job.data} was completed twice`);
  }
  completed += 1;
  const wake = wakers.shift();
  wake?.();
}

async function measure() {
  await waitFor("the warm-up", () => completed >= warmUpJobs);
  console.log("measuring");
  const before = completed;
  const start = performance.now();
  await sleep(seconds * 1000);
  const ops = completed - before;
  const elapsedSeconds = (performance.now() - start) / 1000;
  console.log(JSON.stringify({ ops, ops_per_second: ops / elapsedSeconds }));
}

async function drain() {
  isProducing = false;
  await waitFor("the last jobs", () => pending.size === 0);
  process.stdin.on("end", () => process.exit(0));
  process.stdin.resume();
}

queue.on("error", fail);
worker.on("error", fail);
worker.on("completed", complete);
for (let producer = 0; producer < concurrency; producer += 1) {
  produce();
}
measure().then(drain);
