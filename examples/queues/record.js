// The record of what happened to each job, as in record.py.

const { appendFileSync } = require("node:fs");
const { createInterface } = require("node:readline");

/** Appends a line to the record. @type {(event: string, job: string) => void} */
const write = (event, job) => appendFileSync("record", `${event} ${job} ${process.env.PROGRAM}\n`);

/**
 * Adds a job for each number of the input, and records the outcome.
 * @param {(job: string) => Promise<unknown>} add
 */
async function produce(add) {
  for await (const job of createInterface({ input: process.stdin })) {
    try {
      await add(job);
      write("acknowledged", job);
    } catch (error) {
      console.error(error);
      write("error", job);
    }
  }
}

module.exports = { write, produce };
