// The page in a real Chromium, and its server, with real nodes. PROGRAMS names the directory of the
// programs. The tests share a cluster, and each leaves it with all nodes up.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { connect } from "node:net";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Cluster, PATIENCE_MS, startBrowser } from "./cluster.js";

/** @import { Page } from "playwright-core" */

const MARKUP = '<img src=x onerror="document.title=1"><script>document.title=1</script>';

const browser = await startBrowser();
const cluster = new Cluster(process.env.PROGRAMS ?? "target/debug");
const ui = cluster.ui();

/** Opens a link in a browser without a past. An error of the page fails the test. @param {URL} link */
async function open(link) {
  const page = await browser.newPage();
  page.setDefaultTimeout(PATIENCE_MS);
  page.on("pageerror", assert.ifError);
  page.on("console", (line) => assert.doesNotMatch(line.text(), /Content Security|Trusted/));
  await page.goto(link.href);
  return page;
}

/** Waits for a visible element. @param {Page} page @param {string} selector @param {string | RegExp} [hasText] */
function sees(page, selector, hasText) {
  return page.locator(selector, { hasText }).first().waitFor();
}

/** Repeats a check until it passes. @param {() => Promise<void>} check */
async function eventually(check) {
  const deadline = Date.now() + PATIENCE_MS;
  while (Date.now() < deadline) {
    try {
      return await check();
    } catch {
      await sleep(100);
    }
  }
  await check();
}

/** @param {Page} page @param {string} prefix */
async function search(page, prefix) {
  await page.getByLabel("Prefix", { exact: true }).fill(prefix);
  await page.keyboard.press("Enter");
}

/** The texts of the cells of each row. @param {Page} page @param {string} selector */
function rows(page, selector) {
  const all = page.locator(`${selector} tbody tr`);
  return all.evaluateAll((rows) =>
    rows.map((row) => [...row.children].map((it) => it.textContent)),
  );
}

/** @param {URL} url @param {Record<string, string>} headers */
async function send(url, headers, method = "GET") {
  const [response] = await once(request(url, { headers, method }).end(), "response");
  return { status: response.statusCode, body: await text(response) };
}

async function followsAnElection() {
  const page = await open(await ui.link());
  await sees(page, "#dots .answer");
  await sees(page, "#nodes td", /^[1-9]\d*\/s$/);
  const old = await cluster.leader();
  await sees(page, "#summary dd", `node ${old}`);
  await sees(page, "#outages li", "the cluster was formed");
  const voteFlies = page.locator("#dots .vote").first().waitFor({ state: "attached" });
  await cluster.kill(old);
  await voteFlies;
  await eventually(async () => {
    const leader = await cluster.leader();
    assert.notEqual(leader, old);
    const roles = [1, 2, 3].map((id) => ({ [old]: "down", [leader]: "leader" })[id] ?? "follower");
    assert.deepEqual(await page.locator("#nodes .pill").allTextContents(), roles);
    const steps = await page.locator("#steps").innerText();
    assert.ok(steps.includes(`Node ${6 - old - leader} votes for node ${leader} in term`), steps);
    const { sentences } = JSON.parse(await cluster.ctl("explain --json")).incidents[0];
    const outages = (await page.locator("#outages").textContent()) ?? "";
    for (const sentence of sentences) assert.ok(outages.includes(sentence), outages);
  });
  await sees(page, "#outages li", `node ${old}, the leader, exited without shutting down`);
  await sees(page, "#remarks", `The last events of node ${old} are missing`);
  await sees(page, "#reasons", "node_down");
  cluster.start(old);
  await page.locator("#nodes .down").waitFor({ state: "detached" });
  await page.close();
}

async function groupsWhatRepeats() {
  const page = await open(await ui.link());
  await eventually(async () => {
    await cluster.ctl("transfer-leader");
    assert.ok(await page.locator("#outages summary", { hasText: "such incidents" }).count());
  });
  const styles = await page
    .locator("#outages .pill")
    .evaluateAll((pills) => pills.map((pill) => pill.classList[1]));
  assert.equal(styles[0], "warn", "the killed leader stays above the later transfers");
  await page.locator("#outages summary").first().press("Enter");
  await sees(page, "#outages details[open] p");
  await page.close();
}

async function plotsTheLoad() {
  const page = await open(await ui.link());
  await eventually(async () => {
    await cluster.ctl("incr counter");
    for (const plot of ["throughput", "latency"]) {
      assert.match(await page.locator(`#${plot}-legend`).innerText(), /writes [1-9]/);
    }
  });
  await sees(page, "#sync-legend", /node 1 [\d.]+ .?s/);
  await page.getByRole("slider", { name: "Latency" }).press("ArrowLeft");
  await sees(page, "#sync-legend .at", /^\d\d:\d\d:\d\d$/);
  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  assert.equal(await background(), "rgb(243, 245, 247)");
  await page.emulateMedia({ colorScheme: "dark" });
  assert.equal(await background(), "rgb(13, 17, 23)");
  await page.setViewportSize({ width: 360, height: 700 });
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360);
  await page.close();
}

async function fitsALongCommitIndex() {
  const page = await open(await ui.link());
  await sees(page, "#summary dt", "Commit index");
  for (const width of [360, 800, 1280]) {
    await page.setViewportSize({ width, height: 700 });
    const overflow = await page.locator("#summary dt:text('Commit index') + dd").evaluate((dd) => {
      // A restored cluster has such an index.
      dd.textContent = "1,799,150,000,000,000";
      return dd.scrollWidth - dd.clientWidth;
    });
    assert.equal(overflow, 0, `at ${width} pixels`);
  }
  await page.close();
}

async function showsKeysAsText() {
  const users = Array.from({ length: 120 }, (_, at) => ({ key: `user:${100 + at}`, value: "ann" }));
  await cluster.import([
    ...users,
    { key: `odd/${MARKUP}`, value: MARKUP },
    { key: "odd/a\u202eb\\&#", value: "\u202e\x1b[2J" },
    { key: "odd/hash", type: "hash", elements: [[MARKUP, { b64: "/w==" }]] },
    { key: "odd/long", value: "x".repeat(100_000) },
    { key: { b64: btoa("odd/\xff/\0") }, value: { b64: "/gA=" } },
  ]);
  await cluster.ctl("ttl user:100 2h");
  const page = await open(await ui.link());
  await page.getByRole("link", { name: "Keys" }).press("Enter");
  await page.locator("#prefixes a", { hasText: "user:" }).press("Enter");
  await sees(page, "#total", "120 keys, 1.3 KiB");
  const first = await rows(page, "#list");
  assert.equal(first.length, 50);
  assert.match(first[0].join(), /^user:100,string,3 B,(1h 5\dm|2h 0m),ann$/);
  assert.equal(first[1].join(), "user:101,string,3 B,no expiry,ann");
  await page.getByRole("link", { name: "Next page" }).press("Enter");
  await sees(page, "#list tbody tr:first-child", "user:150");

  await search(page, "odd/");
  await sees(page, "#total", "5 keys");
  const listed = (await rows(page, "#list")).map(([key, type, , , value]) => [key, type, value]);
  assert.deepEqual(listed, [
    [`odd/${MARKUP}`, "string", MARKUP],
    ["odd/a\\u{202e}b\\\\&#", "string", "escaped\\u{202e}\\u{1b}[2J"],
    ["odd/hash", "hash", "(hash, 1 field)"],
    ["odd/long", "string", "(long value)"],
    ["odd/\\xff/\\u{0}", "string", "escaped\\xfe\\u{0}"],
  ]);
  const long = `${"x".repeat(65_536)}and 33.7 KiB more`;
  const values = [MARKUP, listed[1][2], `${MARKUP}escaped\\xff`, long, listed[4][2]];
  for (const [at, value] of values.entries()) {
    await page.locator("#list tbody a").nth(at).press("Enter");
    await sees(page, "#key:focus h2", listed[at][0] ?? "");
    assert.equal(await page.locator("#value").textContent(), value);
  }
  assert.equal(await page.locator("main img, main script").count(), 0);
  // Even a mistake in the page could make no markup.
  page.removeAllListeners("console");
  await assert.rejects(
    page
      .evaluate(() => document.body.insertAdjacentHTML("beforeend", "<p>"))
      .finally(() => page.close()),
    /TrustedHTML/,
  );
}

/** @param {Page} page @param {string} prefix @param {string} key */
async function openKey(page, prefix, key) {
  await page.evaluate(
    (query) => {
      location.hash = query;
    },
    `#keys?${new URLSearchParams({ prefix, key })}`,
  );
  await sees(page, "#key h2", key);
}

/** The steps that a user with rights to `app/` alone can take. @param {Cluster} at @param {Page} page */
async function showsValuesAsStored(at, page) {
  const fields = Array.from({ length: 5000 }, (_, number) => [`field ${number}`, "v"]);
  await at.import([
    { key: "app/path", value: "C:\\new" },
    { key: "app/hash", type: "hash", elements: [["C:\\new", "y".repeat(3072)]] },
    { key: "app/large", type: "hash", elements: fields },
  ]);
  await openKey(page, "app/", "app/hash");
  const expected = [["C:\\new", `${"y".repeat(1024)}and 2.0 KiB more`]];
  assert.deepEqual(await rows(page, "#value"), expected);
  await sees(page, "#key .notice", "only the beginning of long elements");
  assert.equal((await rows(page, "#list")).at(-1)?.at(-1), "C:\\new");
  await openKey(page, "app/", "app/large");
  await sees(page, "#key .notice", /only the first [\d,]+ of 5,000/);
}

/** @param {Cluster} at @param {Page} page */
async function keepsKeysCurrent(at, page) {
  await at.ctl("put app/now/key old");
  await openKey(page, "app/now/", "app/now/key");
  await sees(page, "#total", "1 key,");
  await page.locator("#list tbody a").focus();
  await at.ctl("put app/now/key new");
  await at.ctl("put app/now/other v");
  await sees(page, "#value", "new");
  await sees(page, "#total", "2 keys");
  await sees(page, "#list a:focus", "app/now/key");
  await at.ctl("ttl app/now/key 1s");
  await sees(page, "#key", "There is no such key");

  await at.killAll();
  await sees(page, "#keys-notice", "The keys can't be read");
  assert.ok(await page.locator("#browser").isHidden());
  at.startAll();
  await sees(page, "#list", "app/now/other");
  await page.locator("#keys-notice .notice").waitFor({ state: "detached" });
}

async function showsCurrentKeys() {
  const page = await open(await ui.link());
  await sees(page, "#nodes tr");
  await showsValuesAsStored(cluster, page);
  await keepsKeysCurrent(cluster, page);
  await page.close();
}

async function admitsThatItIsOld() {
  const page = await open(await ui.link());
  await sees(page, "#health", /healthy|problem/);
  await openKey(page, "app/", "app/path");
  await page.getByRole("button", { name: "Pause" }).click();
  await sees(page, "#health", /^paused at \d\d:/);
  assert.match(await page.title(), /paused/);
  await sees(page, "#keys-age", "This is out of date");
  await page.getByRole("button", { name: "resume" }).click();
  await sees(page, "#health", /healthy|problem/);
  await page.locator("#keys-age .notice").waitFor({ state: "detached" });

  ui.process.kill("SIGSTOP");
  try {
    await sees(page, "#trouble", "raft-ctl ui doesn't answer");
    await sees(page, "#health", "unknown");
    await sees(page, "#keys-age", "This is out of date");
    await sees(page, "#counted", "as of");
  } finally {
    ui.process.kill("SIGCONT");
  }
  await sees(page, "#health", /healthy|problem/);
  await page.close();
}

async function drawsACrashOfAllNodes() {
  const page = await open(await ui.link());
  await sees(page, "#nodes .leader");
  await cluster.killAll();
  await sees(page, "#lanes .silent");
  cluster.startAll();
  await sees(page, "#outages li", /all nodes exited without shutting down.*Writes stopped for/);
  await page.locator("#lanes .silent").waitFor({ state: "detached" });

  // Nobody has told this one when the nodes crashed.
  const lateUi = cluster.ui();
  const late = await open(await lateUi.link());
  await eventually(async () => {
    const counts = [page, late].map((it) => it.locator("#lanes .unsure").count());
    const [seen, unseen] = await Promise.all(counts);
    assert.ok(unseen > seen);
  });
  await sees(late, "#outages li", "the start of the outage is unknown");
  lateUi.process.kill();
  await Promise.all([page.close(), late.close()]);
}

async function worksWithTlsUntilARestore() {
  const secured = new Cluster(cluster.programs, { hasTls: true });
  try {
    await secured.leader();
    await secured.ctl("role set root --admin");
    await secured.ctl("user add admin --role root");
    await secured.ctl("role set app --read app/");
    await secured.ctl("user add app --role app");
    const token = await secured.ctl("user token app");
    writeFileSync(join(secured.directory, "app"), token, { mode: 0o600 });
    await secured.ctl("user enable admin");
    const page = await open(await secured.ui("--token-file", "app").link());
    await sees(page, "#reasons", "need the monitor privilege");
    await showsValuesAsStored(secured, page);
    await keepsKeysCurrent(secured, page);

    await secured.ctl("snapshot save backup.snap");
    await secured.killAll();
    rmSync(join(secured.directory, "data"), { recursive: true });
    secured.startAll("--restore", "backup.snap");
    await page.getByRole("link", { name: "Cluster" }).click();
    await sees(page, "#reasons", /as after a restore.*start raft-ctl ui again/);
    await eventually(async () => {
      assert.deepEqual(
        await page.locator("#nodes .pill").allTextContents(),
        Array(3).fill("unknown"),
      );
    });
    await sees(page, "#health", "no access");
    await page.close();
  } finally {
    await secured.close();
  }
}

async function worksWithoutAMajority() {
  await cluster.ctl("put last words");
  const leader = await cluster.leader();
  const gone = [1, 2, 3].filter((id) => id !== leader);
  const page = await open(await ui.link());
  for (const id of gone) await cluster.kill(id);
  await sees(page, "#health", "no leader");
  await sees(page, "#outages li", "There has been no leader since");
  await page.getByRole("link", { name: "Keys" }).click();
  await search(page, "last");
  await sees(page, "#list", "words");
  await sees(page, "#keys-notice", "This may be out of date");
  for (const id of gone) cluster.start(id);
  await sees(page, "#health", /healthy|problem/);
  await page.locator("#keys-notice .notice").waitFor({ state: "detached" });
  await page.close();
}

async function admitsNobodyElse() {
  const link = await ui.link();
  const page = await open(link);
  await sees(page, "#nodes tr");
  assert.equal(new URL(page.url()).hash, "#cluster");
  assert.deepEqual(await page.context().cookies(), []);
  const token = (await page.evaluate(() => localStorage.getItem("token"))) ?? "";
  assert.ok(!readFileSync(`/proc/${ui.process.pid}/cmdline`, "utf8").includes(token));
  await page.reload();
  await sees(page, "#nodes tr");
  const late = await open(link);
  await sees(late, "#trouble", "This browser isn't logged in");

  const authorization = `Bearer ${token}`;
  const keys = new URL("/api/keys", link);
  assert.equal((await send(keys, { authorization })).status, 200);
  for (const name of ["enter", "live", "prefixes", "keys", "key?key=last"]) {
    for (const secret of ["", link.hash.slice(1), token.slice(1)]) {
      const answer = await send(new URL(`/api/${name}`, link), {
        authorization: `Bearer ${secret}`,
      });
      assert.equal(answer.status, 401, name);
    }
  }
  assert.equal((await send(keys, { authorization, host: `other.test:${link.port}` })).status, 403);
  assert.equal((await send(keys, { authorization, origin: "http://other.test" })).status, 403);
  for (const method of ["POST", "PUT", "DELETE", "OPTIONS"]) {
    assert.equal((await send(keys, { authorization }, method)).status, 405);
  }
  for (const prefix of ["%5C", "x".repeat(5000)]) {
    assert.equal((await send(new URL(`?prefix=${prefix}`, keys), { authorization })).status, 400);
  }

  const site = createServer((_, response) => {
    response.setHeader("content-type", "text/html").end(`<iframe src="${link.origin}"></iframe>`);
  });
  await once(site.listen(0, "127.0.0.1").unref(), "listening");
  const { port } = /** @type {import("node:net").AddressInfo} */ (site.address());
  const other = page.removeAllListeners("console");
  await other.goto(`http://127.0.0.1:${port}/`);
  assert.equal(other.frames()[1].url(), "chrome-error://chromewebdata/");
  assert.equal(await other.evaluate(() => localStorage.length), 0);

  // Idle connections keep nobody out.
  const idle = Array.from({ length: 200 }, () => connect(Number(link.port), "127.0.0.1").resume());
  await once(idle[0], "close");
  assert.equal((await send(keys, { authorization })).status, 200);
  for (const socket of idle) socket.destroy();
  await Promise.all([page.close(), late.close()]);
}

async function usesTheRightsOfTheCaller() {
  const roles = { root: "--admin", watcher: "--monitor", clerk: "--read user:" };
  for (const [name, rights] of Object.entries(roles)) {
    await cluster.ctl(`role set ${name} ${rights}`);
    await cluster.ctl(`user add ${name} --role ${name}`);
    const token = await cluster.ctl(`user token ${name}`);
    writeFileSync(join(cluster.directory, name), token, { mode: 0o600 });
  }
  await cluster.ctl("--token-file root user enable root");

  const watcher = await open(await cluster.ui("--token-file", "watcher").link());
  await sees(watcher, "#outages li", "began at");
  await sees(watcher, "#throughput-legend", /writes \d/);
  await watcher.getByRole("link", { name: "Keys" }).click();
  await sees(watcher, "#keys-notice", "You may not read all keys");

  const clerksUi = cluster.ui("--token-file", "clerk");
  const clerk = await open(await clerksUi.link());
  await sees(clerk, "#reasons", "Load and elections need the monitor privilege");
  await sees(clerk, "#nodes .leader");
  await clerk.getByRole("link", { name: "Keys" }).click();
  await search(clerk, "user:");
  await sees(clerk, "#total", "120 keys");
  clerksUi.process.kill("SIGTERM");
  assert.deepEqual(await once(clerksUi.process, "exit"), [0, null]);
  await sees(clerk, "#trouble", "raft-ctl ui doesn't answer");
}

try {
  await test("a leader is killed, and the page follows", followsAnElection);
  await test("incidents are ranked, and those that repeat are folded", groupsWhatRepeats);
  await test("the load is plotted, also dark and narrow", plotsTheLoad);
  await test("a long commit index covers nothing", fitsALongCommitIndex);
  await test("keys are browsed by keyboard, and stay text", showsKeysAsText);
  await test("without a majority, it says why and shows keys", worksWithoutAMajority);
  await test("values are shown as stored, and follow changes", showsCurrentKeys);
  await test("a paused page, or one without answers, says so", admitsThatItIsOld);
  await test("a crash of all nodes breaks the timeline", drawsACrashOfAllNodes);
  await test("with TLS and few rights, and after a restore", worksWithTlsUntilARestore);
  await test("other sites and users get nothing", admitsNobodyElse);
  await test("it has the rights of its caller", usesTheRightsOfTheCaller);
} finally {
  await browser.close();
  await cluster.close();
}
