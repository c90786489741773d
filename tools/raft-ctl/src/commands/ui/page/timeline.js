// Who led when, when writes stopped, and what `explain` says about it.

/** @import { History, Outage, Report } from "./api.js" */
import { byId, field, fill, html, svg } from "./dom.js";
import { clock, count, duration } from "./format.js";

/** The margin for the names of the nodes, and the height of a node's lane. */
const [LEFT, LANE] = [60, 22];
const DAY_MS = 86_400_000;

/** The groups, by name, whose further incidents the user has unfolded. @type {Set<string>} */
const unfolded = new Set();

/**
 * @param {Report} report @param {History} history @param {number} nowMs
 * @param {number | null} silentSinceMs Set while no node answers.
 */
export function showTimeline(report, { outages, remarks }, nowMs, silentSinceMs) {
  const spanMs = Number(field("span").value) * 1000;
  // A node's clock may be ahead of this one.
  const end = Math.max(nowMs, ...outages.map((outage) => outage.until_ms ?? outage.from_ms));
  const first = Math.min(end - 10_000, ...outages.map((outage) => outage.from_ms));
  const begin = Number.isFinite(spanMs) ? end - spanMs : first - (end - first) / 50;
  drawLanes(report, outages, { begin, end, knownUntil: silentSinceMs ?? end });
  const shown = outages.filter((outage) => (outage.until_ms ?? end) >= begin);
  const items = groups(shown).map(item);
  const none = report.denial
    ? "You may not read the events."
    : "None are recorded for this period.";
  fill("outages", ...(items.length ? items : [html("li", { class: "dim" }, none)]));
  fill("remarks", ...remarks.map((remark) => html("p", {}, remark)));
}

/** For how many seconds writes stopped; 0 if that isn't known. @param {Outage} outage */
function stopped(outage) {
  return outage.writes_stopped_seconds ?? 0;
}

/** Similar incidents together, the most important group first. @param {Outage[]} outages */
function groups(outages) {
  const ranks = [...new Set(outages.map((outage) => outage.group))].sort((a, b) => a - b);
  return ranks.map((rank) => outages.filter((outage) => outage.group === rank));
}

/** A row for a group: its longest incident, and the others folded. @param {Outage[]} group */
function item(group) {
  const longest = group.reduce((most, outage) => (stopped(outage) > stopped(most) ? outage : most));
  const text = html("div", {}, paragraph(longest), group.length > 1 && folded(group, longest));
  return html("li", {}, pill(longest), text);
}

/** Only what still stops writes is called an outage. @param {Outage} outage */
function pill({ kind, severity, cause }) {
  if (cause.code === "write_overload") {
    return html("span", { class: `pill ${severity === "minor" ? "minor" : "warn"}` }, "overload");
  }
  const style = { ongoing: "bad", major: "warn", minor: "minor" }[severity];
  return html("span", { class: `pill ${style}` }, severity === "ongoing" ? "outage" : kind);
}

/** @param {Outage} outage */
function paragraph({ sentences: [answer, ...details] }) {
  return html("p", {}, html("strong", {}, answer), html("br"), details.join(" "));
}

/** The other incidents of a group. @param {Outage[]} group The newest first. @param {Outage} longest */
function folded(group, longest) {
  const total = duration(group.reduce((sum, outage) => sum + stopped(outage), 0));
  const unknown = group.filter((outage) => outage.unknown_since_ms !== null).length;
  const parts = [
    `${count(group.length)} such incidents`,
    unknown < group.length && `${total} in all`,
    unknown > 0 && `${unknown < group.length ? `and ${unknown}` : "all"} of unknown length`,
    `the last at ${clock(group[0].from_ms, true)}`,
  ];
  const sum = parts.filter(Boolean).join(", ");
  const others = group.filter((outage) => outage !== longest).map(paragraph);
  // A group's rank may change.
  const { kind, severity, cause } = longest;
  const name = [kind, severity, cause.code, cause.node].join();
  const state = { "data-group": name, ...(unfolded.has(name) && { open: "" }) };
  const details = html("details", state, html("summary", {}, sum), ...others);
  details.addEventListener("toggle", () => {
    if (details.hasAttribute("open")) unfolded.add(name);
    else unfolded.delete(name);
  });
  return details;
}

/** @param {Outage} outage */
function workedUntil(outage) {
  return outage.unknown_since_ms ?? outage.from_ms;
}

/**
 * The times between the elections.
 * @param {Report} report @param {Outage[]} outages The newest first. @param {number} end
 */
function leaderships({ status, contacts }, outages, end) {
  const elections = outages.filter((outage) => outage.kind === "election");
  const all = elections.map(({ leader, term, until_ms }, at) => {
    const next = elections[at - 1];
    return { leader, term, from: until_ms ?? end, until: next ? workedUntil(next) : end };
  });
  const oldest = elections.at(-1);
  if (oldest) {
    const { previous_leader: leader, previous_term: term } = oldest;
    return [...all, { leader, term, from: -Infinity, until: workedUntil(oldest) }];
  }
  const seconds = contacts.find((contact) => contact.id === status.leader)?.role_seconds;
  if (seconds === undefined) return [];
  return [{ leader: status.leader, term: status.term, from: end - seconds * 1000, until: end }];
}

/**
 * @param {Report} report @param {Outage[]} outages
 * @param {{begin: number, end: number, knownUntil: number}} times
 */
function drawLanes(report, outages, { begin, end, knownUntil }) {
  const { width } = byId("lanes").getBoundingClientRect();
  const led = leaderships(report, outages, knownUntil).filter((it) => it.until > begin);
  const ids = [...report.status.nodes.map((node) => node.id), ...led.map((it) => it.leader)];
  const nodes = [...new Set(ids.flatMap((id) => id ?? []))].sort((a, b) => a - b);
  const height = nodes.length * LANE;
  /** @param {number} ms */
  const x = (ms) => LEFT + Math.max(0, (ms - begin) / (end - begin)) * (width - LEFT - 3);
  const lanes = nodes.flatMap((id, lane) => [
    svg("text", { x: 0, y: lane * LANE + 15 }, `node ${id}`),
    svg("path", { class: "grid", d: `M${LEFT} ${lane * LANE + 11}H${width}` }),
  ]);
  const bars = led.flatMap(({ leader, term, from, until }) => {
    if (!leader) return [];
    const [y, length] = [nodes.indexOf(leader) * LANE + 2, Math.max(1, x(until) - x(from))];
    const label = `leads term ${term}`;
    return [
      svg("rect", { class: "led", x: x(from), y, width: length, height: LANE - 4, rx: 3 }),
      length > 7 * label.length && svg("text", { class: "term", x: x(from) + 7, y: y + 13 }, label),
    ];
  });
  /** @param {string} style @param {string} label @param {number} from @param {number} until */
  const band = (style, label, from, until) => {
    const length = Math.max(3, x(until) - x(from));
    const box = { class: style, x: x(from), y: 0, width: length, height };
    const place = { x: x(from) + 7, y: height / 2 + 4 };
    const text = length > 7 * label.length && svg("text", place, label);
    return until >= begin && svg("g", {}, svg("rect", box), text);
  };
  const gaps = outages.flatMap(({ unknown_since_ms: since, from_ms, until_ms }) => [
    since !== null && band("gap unsure", "stopped at an unknown time", since, from_ms),
    band("gap", "", from_ms, until_ms ?? end),
  ]);
  if (knownUntil < end) gaps.push(band("gap silent", "no node answers", knownUntil, end));
  const ticks = (width > 700 ? [0, 0.25, 0.5, 0.75, 1] : [0, 1]).map((share) => {
    const ms = begin + share * (end - begin);
    const anchor = share === 0 ? "start" : share === 1 ? "end" : "middle";
    const place = { x: x(ms), y: height + 15, "text-anchor": anchor };
    return svg("text", place, clock(ms, end - begin >= DAY_MS));
  });
  byId("lanes").setAttribute("height", `${height + 20}`);
  fill("lanes", ...lanes, ...bars, ...gaps, ...ticks);
}
