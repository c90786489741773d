// Three real nodes, `raft-ctl ui` and Chromium, for the test and the screenshot.

import { execFile, execFileSync, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import { chromium } from "playwright-core";

/** Far longer than anything takes on an idle machine. */
export const PATIENCE_MS = 60_000;

const FIRST_PORT = 26_100;

/** A loopback address that no other cluster has. */
function unusedHost() {
  return `127.${randomInt(1, 255)}.${randomInt(256)}.${randomInt(1, 255)}`;
}

export class Cluster {
  /** @type {import("node:child_process").ChildProcess[]} */
  processes = [];
  /** @type {Record<number, import("node:child_process").ChildProcess>} */
  nodes = {};
  directory = mkdtempSync(join(tmpdir(), "raft-ui-"));

  /**
   * @param {string} programs The directory of `raft` and `raft-ctl`.
   * @param {{host?: string, hasTls?: boolean}} options
   */
  constructor(programs, { host = unusedHost(), hasTls = false } = {}) {
    this.programs = resolve(programs);
    const lines = ["[Cluster]", "Name = shop", "DataDirectory = ./data", "[Nodes]"];
    lines.push("Node1 = A", "Node2 = B", "Node3 = C");
    for (const [at, label] of ["A", "B", "C"].entries()) {
      lines.push(`[Node.${label}]`, `Host = ${host}`, `Port = ${FIRST_PORT + at + 1}`);
    }
    if (hasTls) lines.push("[Tls]", "Mode = require");
    writeFileSync(join(this.directory, "raft.ini"), `${lines.join("\n")}\n`);
    const options = { cwd: this.directory, stdio: /** @type {const} */ ("pipe") };
    const ctl = join(this.programs, "raft-ctl");
    if (hasTls) execFileSync(ctl, ["-c", "raft.ini", "tls", "init"], options);
    this.startAll();
  }

  /** Starts a program that ends with this one. @param {string} name @param {string[]} words */
  launch(name, words) {
    const command = ["--pdeathsig", "KILL", join(this.programs, name), "-c", "raft.ini", ...words];
    const child = spawn("setpriv", command, { cwd: this.directory });
    child.stderr.resume();
    this.processes.push(child);
    return child;
  }

  /** @param {number} id @param {string[]} words */
  start(id, ...words) {
    this.nodes[id] = this.launch("raft", ["-n", `${id}`, ...words]);
  }

  killAll() {
    return Promise.all([1, 2, 3].map((id) => this.kill(id)));
  }

  /** @param {string[]} words */
  startAll(...words) {
    for (const id of [1, 2, 3]) this.start(id, ...words);
  }

  /** @param {number} id */
  async kill(id) {
    this.nodes[id].kill("SIGKILL");
    await once(this.nodes[id], "exit");
  }

  /** Runs `raft-ctl`, which must succeed, and returns what it prints. @param {string} line */
  async ctl(line, input = "") {
    const words = ["-c", "raft.ini", "--timeout", `${PATIENCE_MS}ms`, ...line.split(" ")];
    const options = { cwd: this.directory };
    const running = promisify(execFile)(join(this.programs, "raft-ctl"), words, options);
    running.child.stdin?.end(input || undefined);
    return (await running).stdout;
  }

  /** @param {object[]} lines Keys as `raft-ctl export` prints them. */
  import(lines) {
    return this.ctl("import -", lines.map((line) => `${JSON.stringify(line)}\n`).join(""));
  }

  /** @returns {Promise<number>} */
  async leader() {
    await this.ctl("wait --leader");
    return JSON.parse(await this.ctl("status --json")).leader ?? this.leader();
  }

  /** Starts `raft-ctl ui`. `link` returns the next link that it prints. @param {string[]} words */
  ui(...words) {
    const process = this.launch("raft-ctl", ["ui", ...words]);
    const lines = createInterface(process.stdout)[Symbol.asyncIterator]();
    return { process, link: async () => new URL((await lines.next()).value) };
  }

  async close() {
    const running = this.processes.filter((it) => it.exitCode === null && it.signalCode === null);
    await Promise.all(running.map((child) => child.kill("SIGKILL") && once(child, "exit")));
    rmSync(this.directory, { recursive: true });
  }
}

/** The Chromium on the PATH. It can look up no host, so the page works without the internet. */
export function startBrowser() {
  const executablePath = execFileSync("sh", ["-c", "command -v chromium"]).toString().trim();
  const args = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--disable-quic"];
  return chromium.launch({ executablePath, args, timeout: 3 * PATIENCE_MS });
}
