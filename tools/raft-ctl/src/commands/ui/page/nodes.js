// The health of the cluster, and the table of its nodes.

/** @import { NodeStatus, Report } from "./api.js" */
import { fact, fill, html, notice } from "./dom.js";
import { bytes, count, counted, duration, rate } from "./format.js";

/**
 * The role of a node, which is also its class in the style sheet.
 * @param {NodeStatus} node @param {Report} report
 */
export function roleOf(node, { rejections }) {
  if (rejections.some(({ address }) => address === node.address)) return "unknown";
  return node.up && node.role ? node.role.replace("_", "-") : "down";
}

/** Whether the nodes that run all reject this page. @param {Report} report */
function isShutOut({ status, rejections }) {
  return rejections.length > 0 && !status.nodes.some((node) => node.up);
}

/** @param {Report} report */
export function showHealth(report) {
  const { status, reasons } = report;
  const problems = counted(reasons.length, "problem", "problems");
  const failure = isShutOut(report) ? "no access" : "no leader";
  const text = status.healthy ? "healthy" : status.leader ? problems : failure;
  const kind = status.healthy ? "good" : status.leader ? "warn" : "bad";
  fill("health", html("span", { class: `pill ${kind}` }, text));
  fill("name", status.cluster_name ?? "raft");
  document.title = `${status.cluster_name ?? "raft"}: ${text}`;
}

/** One notice for each advice. @param {Report} report */
function rejectionNotices({ rejections }) {
  return [...new Set(rejections.map((it) => it.advice))].map((advice) => {
    const addresses = rejections.filter((it) => it.advice === advice).map((it) => it.address);
    return notice("bad", `raft-ctl ui is rejected by ${addresses.join(", ")}.`, advice);
  });
}

/** @param {Report} report */
export function showNodes(report) {
  const { status, reasons, denial, archive_age_seconds: archiveAge } = report;
  const isBlind = isShutOut(report);
  const up = status.nodes.filter((node) => node.up);
  const best = up.find((node) => node.id === status.leader) ?? up[0];
  const led = report.contacts.find((contact) => contact.id === status.leader)?.role_seconds;
  const since = led !== undefined && html("small", {}, `for ${duration(Math.ceil(led))}`);
  fill(
    "summary",
    fact("Leader", status.leader ? `node ${status.leader}` : isBlind ? "-" : "none", " ", since),
    fact("Term", count(status.term)),
    fact("Voters up", isBlind ? "-" : `${report.voters_up} of ${report.voters}`),
    fact("Commit index", count(status.commit)),
    fact("Keys", count(best?.keys), " ", best && html("small", {}, bytes(best.state_bytes))),
    archiveAge !== null && fact("Backup", `${duration(Math.ceil(archiveAge))} old`),
    fact("Version", [...new Set(up.map((node) => node.version))].join(", ") || "-"),
  );
  const kind = status.leader ? "warn" : "bad";
  fill(
    "reasons",
    ...rejectionNotices(report),
    ...(isBlind ? [] : reasons).map(({ code, message }) => notice(kind, code, message)),
    denial && notice("warn", "Load and elections need the monitor privilege.", denial),
  );
  fill("nodes", ...status.nodes.map((node) => row(node, report)));
}

/** @param {NodeStatus} node @param {Report} report */
function row(node, report) {
  const role = roleOf(node, report);
  const name = html("strong", {}, `${node.id ?? "?"} ${node.label ?? ""}`);
  const start = [
    html("th", { scope: "row" }, name, html("small", {}, ` ${node.address}`)),
    html("td", {}, html("span", { class: `pill ${role}` }, role)),
  ];
  if (!node.up)
    return html("tr", {}, ...start, html("td", { colspan: 8, class: "why" }, node.error));
  const load = report.load.find((other) => other.id === node.id);
  const late = (node.behind_seconds ?? 0) >= 1 ? ` (${duration(node.behind_seconds)})` : "";
  const disk = node.storage === "synced" ? "ok" : node.storage;
  /** @param {string} text */
  const number = (text) => html("td", { class: "number" }, text);
  return html(
    "tr",
    {},
    ...start,
    number(count(node.term)),
    number(role === "leader" ? "-" : count(node.behind) + late),
    number(rate(load?.heartbeats_per_second)),
    number(duration(node.round_trip_seconds)),
    html("td", {}, node.disk_ok ? disk : html("span", { class: "pill bad" }, "full or stuck")),
    number(duration(node.sync_p99_seconds)),
    number(bytes(node.log_bytes)),
    number(bytes(load?.memory_bytes)),
  );
}
