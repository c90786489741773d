// Starts the page, switches between its views, and follows the reports of `raft-ctl ui`.

/** @import { History, Point, Report } from "./api.js" */
import { ask, enter, MAX_AGE_MS, Refusal } from "./api.js";
import { byId, field, fill, html, notice } from "./dom.js";
import { clock } from "./format.js";
import { showAge, showKeys, stopKeys } from "./keys.js";
import { sendMessages, showDiagram } from "./messages.js";
import { showHealth, showNodes } from "./nodes.js";
import { showPlots } from "./plots.js";
import { showTimeline } from "./timeline.js";

/** The time that the plots cover at most. */
const PLOTTED_MS = 600_000;
const RETRY_MS = 1000;
/** A request through a broken tunnel may never end by itself. */
const REQUEST_TIMEOUT_MS = 3 * MAX_AGE_MS;

/** @type {{report: Report, points: Point[], history: History} | undefined} */
let shown;
/** When the user paused the page. @type {number | undefined} */
let pausedAtMs;
/** When the last report arrived, and the last one that was drawn. */
let heardAtMs = Date.now();
let drawnAtMs = heardAtMs;
let whyLocked = "Open the last link that raft-ctl ui has printed.";

function draw() {
  if (!shown) return;
  const { report, points, history } = shown;
  showVerdict();
  if (byId("cluster").hidden) return;
  showNodes(report);
  showDiagram(report, history.steps);
  showPlots(report, points);
  const nowMs = points[points.length - 1].time_ms;
  const isSilent = !report.status.nodes.some((node) => node.up);
  showTimeline(report, history, nowMs, isSilent ? report.answered_ms : null);
}

/** Only a current report may say that the cluster is healthy. */
function showVerdict() {
  const isLive = document.body.dataset.state === "live";
  if (shown && isLive && !pausedAtMs) return showHealth(shown.report);
  const text = pausedAtMs ? `paused at ${clock(pausedAtMs)} UTC` : "unknown";
  fill("health", html("span", { class: "pill warn" }, text));
  document.title = `${byId("name").textContent}: ${text}`;
}

/** @param {unknown} [error] */
function showTrouble(error) {
  const isLocked = error instanceof Refusal && error.status === 401;
  const age = `What you see is from ${clock(drawnAtMs)} UTC.`;
  const [title, text] = isLocked
    ? ["This browser isn't logged in.", whyLocked]
    : ["raft-ctl ui doesn't answer.", `${age} Do the command and its tunnel still run?`];
  fill("trouble", notice("bad", title, text));
  document.body.dataset.state = isLocked ? "locked" : "lost";
  showVerdict();
}

function checkAge() {
  const isLocked = document.body.dataset.state === "locked";
  if (Date.now() - heardAtMs > MAX_AGE_MS && !isLocked) showTrouble();
  showAge();
}

async function follow() {
  /** @type {History} */
  let history = { outages: [], remarks: [], steps: [] };
  /** @type {Point[]} */
  let points = [];
  let after = 0;
  for (;;) {
    const timeout = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
    const live = await ask("live", { after: `${after}` }, timeout).catch(showTrouble);
    if (!live) {
      // A new process has another token, and numbers its reports anew.
      if (document.body.dataset.state === "locked") after = 0;
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
      continue;
    }
    heardAtMs = Date.now();
    fill("trouble");
    document.body.dataset.state = "live";
    history = live.history ?? history;
    points = after ? [...points, ...live.points] : live.points;
    const now = points[points.length - 1].time_ms;
    points = points.filter((point) => point.time_ms > now - PLOTTED_MS && point.time_ms <= now);
    after = live.number;
    if (pausedAtMs) continue;
    drawnAtMs = heardAtMs;
    shown = { report: live.report, points, history };
    draw();
    const before = points.at(-2);
    if (before) sendMessages(live.report, history.steps, now - before.time_ms);
  }
}

async function route() {
  whyLocked = (await enter()) ?? whyLocked;
  const [view, query] = location.hash.split("?");
  const isKeys = view === "#keys";
  byId("keys").hidden = !isKeys;
  byId("cluster").hidden = isKeys;
  byId("to-keys").ariaCurrent = isKeys ? "page" : null;
  byId("to-cluster").ariaCurrent = isKeys ? null : "page";
  if (isKeys) showKeys(new URLSearchParams(query), pausedAtMs !== undefined);
  else stopKeys();
  draw();
}

function applyTheme() {
  localStorage.setItem("theme", field("theme").value);
  document.documentElement.style.colorScheme = field("theme").value;
}

field("theme").value = localStorage.getItem("theme") ?? "";
applyTheme();
byId("theme").addEventListener("change", applyTheme);
byId("span").addEventListener("change", draw);
byId("pause").addEventListener("click", () => {
  pausedAtMs = pausedAtMs ? undefined : Date.now();
  fill("pause", pausedAtMs ? "Paused: resume" : "Pause");
  byId("pause").classList.toggle("warn", pausedAtMs !== undefined);
  // After a pause, the next report brings the verdict.
  if (pausedAtMs) {
    stopKeys();
    showVerdict();
  } else {
    shown = undefined;
    route();
  }
});
setInterval(checkAge, RETRY_MS);
addEventListener("visibilitychange", checkAge);
addEventListener("resize", draw);
addEventListener("hashchange", route);
route().then(follow);
