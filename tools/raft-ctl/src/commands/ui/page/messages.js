// The nodes in a ring, with the heartbeats and votes that they have reported.

/** @import { Report, Step } from "./api.js" */
/** @typedef {{x: number, y: number}} Place */
import { byId, fill, html, svg } from "./dom.js";
import { roleOf } from "./nodes.js";

const RADIUS = 24;
/** The most heartbeats that one report puts on a link. Reads cause thousands. */
const MAX_DOTS = 10;
/** How long a dot travels. The real message is far too fast to see. */
const TRAVEL_MS = 450;

const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");
/** The votes that were there at the report before. @type {Set<string> | undefined} */
let knownVotes;

/** The place of each node, in the order of the nodes. @param {Report} report */
function places({ status: { nodes } }) {
  return nodes.map((_, number) => {
    const angle = (2 * Math.PI * number) / nodes.length;
    // An odd ring has no node at the bottom, so it has room to grow.
    const height = 164 / (1 + (nodes.length % 2 ? Math.cos(Math.PI / nodes.length) : 1));
    const y = nodes.length === 1 ? 125 : 44 + height * (1 - Math.cos(angle));
    return { x: 170 + 125 * Math.sin(angle), y };
  });
}

/**
 * The way between two nodes, or nothing if one isn't shown.
 * @param {Report} report @param {number | null} from @param {number | null} to
 * @returns {((share: number, aside: number) => Place) | undefined} A point on it, or to its right.
 */
function way(report, from, to) {
  const all = places(report);
  const [a, b] = [from, to].map((id) => all[report.status.nodes.findIndex((it) => it.id === id)]);
  if (!a || !b || a === b || from === null || to === null) return undefined;
  const length = Math.hypot(b.x - a.x, b.y - a.y);
  const [dx, dy] = [(b.x - a.x) / length, (b.y - a.y) / length];
  return (share, aside) => {
    const along = RADIUS + share * (length - 2 * RADIUS);
    return { x: a.x + dx * along - dy * aside, y: a.y + dy * along + dx * aside };
  };
}

/** @param {Report} report @param {Step[]} steps */
function votesOfTerm(report, steps) {
  return steps.filter((step) => step.voted_for !== null && step.term === report.status.term);
}

/** @param {Report} report @param {Step[]} steps */
export function showDiagram(report, steps) {
  /** @param {Place} place */
  const xy = ({ x, y }) => `${x} ${y}`;
  const links = report.contacts.map(({ id, leader }) => {
    const at = way(report, leader, id);
    return at && svg("path", { class: "link", d: `M${xy(at(0, 0))}L${xy(at(1, 0))}` });
  });
  const votes = votesOfTerm(report, steps).map((step) => {
    const at = way(report, step.node, step.voted_for);
    const d = at && `M${xy(at(0, 16))}Q${xy(at(0.5, 36))} ${xy(at(0.98, 16))}`;
    return d && svg("path", { class: "ballot", d, "marker-end": "url(#tip)" });
  });
  fill("links", ...links, ...votes);
  const circles = places(report).map(({ x, y }, number) => {
    const node = report.status.nodes[number];
    return svg(
      "g",
      { class: `node ${roleOf(node, report)}`, transform: `translate(${x} ${y})` },
      svg("circle", { r: RADIUS }),
      svg("text", { class: "id", y: 6 }, `${node.id ?? "?"}`),
      svg("text", { y: y < 125 ? -RADIUS - 7 : RADIUS + 15 }, roleOf(node, report)),
    );
  });
  fill("circles", ...circles);
  const items = steps.map(({ time, sentence, voted_for }) => {
    const when = html("time", { datetime: time, title: time }, time.slice(11, 23));
    return html("li", { class: voted_for ? "vote" : "" }, when, html("span", {}, sentence));
  });
  fill("steps", ...(items.length ? items : [html("li", { class: "dim" }, "No events are known.")]));
}

/**
 * Sends a dot for each message that the nodes have reported since the report before.
 * @param {Report} report @param {Step[]} steps @param {number} passedMs
 */
export function sendMessages(report, steps, passedMs) {
  /** @param {Step} step */
  const name = (step) => `${step.term} ${step.node}`;
  const votes = votesOfTerm(report, steps);
  const fresh = votes.filter((vote) => knownVotes && !knownVotes.has(name(vote)));
  knownVotes = new Set(votes.map(name));
  if (reducedMotion.matches || document.hidden || byId("cluster").hidden) return;
  for (const vote of fresh) send("vote", way(report, vote.node, vote.voted_for), 0);
  for (const { id, leader, heard_seconds } of report.contacts) {
    const rate = report.load.find((node) => node.id === id)?.heartbeats_per_second;
    if (rate == null) {
      // Without the leader's count, the follower still tells when it last heard from it.
      const hasHeard = heard_seconds !== null && heard_seconds * 1000 < passedMs;
      if (hasHeard) send("heartbeat", way(report, leader, id), 0);
      continue;
    }
    const dots = Math.min(MAX_DOTS, Math.round((rate * passedMs) / 1000));
    for (let dot = 0; dot < dots; dot++) {
      const delay = (dot * passedMs) / dots;
      send("heartbeat", way(report, leader, id), delay);
      send("answer", way(report, id, leader), delay + TRAVEL_MS);
    }
  }
}

/** @param {string} kind @param {ReturnType<typeof way>} at @param {number} delay */
function send(kind, at, delay) {
  if (!at) return;
  const isVote = kind === "vote";
  const dot = svg("circle", { class: kind, r: isVote ? 7 : 2.5, opacity: 0 });
  const path = isVote ? [at(0, 16), at(0.5, 26), at(1, 16)] : [at(0, 5), at(1, 5)];
  const frames = path.map(({ x, y }) => ({ opacity: 1, transform: `translate(${x}px, ${y}px)` }));
  byId("dots").append(dot);
  const animation = dot.animate(frames, { duration: TRAVEL_MS * (isVote ? 3 : 1), delay });
  animation.onfinish = () => dot.remove();
}
