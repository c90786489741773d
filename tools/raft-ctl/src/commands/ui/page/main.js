// Starts the page, switches between its views, and follows the reports of `raft-ctl ui`.

/** @import { History, Point, Report } from "./api.js" */
import { ask, enter, Refusal } from "./api.js";
import { byId, field, fill, notice } from "./dom.js";
import { showKeys } from "./keys.js";
import { sendMessages, showDiagram } from "./messages.js";
import { showHealth, showNodes } from "./nodes.js";
import { showPlots } from "./plots.js";
import { showTimeline } from "./timeline.js";

/** The time that the plots cover at most. */
const PLOTTED_MS = 600_000;
const RETRY_MS = 1000;

/** @type {{report: Report, points: Point[], history: History} | undefined} */
let shown;
let isPaused = false;
let whyLocked = "Open the last link that raft-ctl ui has printed.";

function draw() {
  if (!shown) return;
  const { report, points, history } = shown;
  showHealth(report);
  if (byId("cluster").hidden) return;
  showNodes(report);
  showDiagram(report, history.steps);
  showPlots(report, points);
  // While no node answers, nothing is known of who leads, so the timeline stands still.
  const answered = points.filter((point) => point.commits_per_second !== null);
  showTimeline(report, history, (answered.at(-1) ?? points[0]).time_ms);
}

/** @param {unknown} error */
function showTrouble(error) {
  const isLocked = error instanceof Refusal && error.status === 401;
  const [title, text] = isLocked
    ? ["This browser isn't logged in.", whyLocked]
    : ["raft-ctl ui doesn't answer.", "What you see is out of date. Is the command still running?"];
  fill("trouble", notice("bad", title, text));
  fill("health");
  document.title = "raft";
  document.body.dataset.state = isLocked ? "locked" : "lost";
}

async function follow() {
  /** @type {History} */
  let history = { outages: [], remarks: [], steps: [] };
  /** @type {Point[]} */
  let points = [];
  let after = 0;
  for (;;) {
    const live = await ask("live", { after: `${after}` }).catch(showTrouble);
    if (!live) {
      after = 0;
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
      continue;
    }
    fill("trouble");
    document.body.dataset.state = "live";
    history = live.history ?? history;
    points = after ? [...points, ...live.points] : live.points;
    const now = points[points.length - 1].time_ms;
    points = points.filter((point) => point.time_ms > now - PLOTTED_MS && point.time_ms <= now);
    after = live.number;
    if (isPaused) continue;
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
  if (isKeys) showKeys(new URLSearchParams(query));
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
  isPaused = !isPaused;
  fill("pause", isPaused ? "Paused: resume" : "Pause");
  byId("pause").classList.toggle("warn", isPaused);
});
addEventListener("resize", draw);
addEventListener("hashchange", route);
route().then(follow);
