// Requests to `raft-ctl ui`, and the types of its answers.

/**
 * @typedef {object} NodeStatus A node as `status --json` prints it. Figures are null if it is down.
 * @property {number | null} id
 * @property {string | null} label
 * @property {string} address
 * @property {boolean} up
 * @property {string} [error]
 * @property {string | null} role
 * @property {number | null} term
 * @property {number | null} behind
 * @property {number | null} behind_seconds
 * @property {number | null} round_trip_seconds
 * @property {boolean | null} disk_ok
 * @property {string | null} storage
 * @property {number | null} sync_p99_seconds
 * @property {number | null} log_bytes
 * @property {number | null} keys
 * @property {number | null} state_bytes
 * @property {string | null} version
 *
 * @typedef {object} Status
 * @property {string | null} cluster_name
 * @property {number | null} leader
 * @property {number | null} term
 * @property {number | null} commit
 * @property {boolean} healthy
 * @property {NodeStatus[]} nodes
 *
 * @typedef {object} Report
 * @property {Status} status
 * @property {{code: string, message: string}[]} reasons
 * @property {number} answered_ms When a node last answered.
 * @property {number} voters
 * @property {number} voters_up
 * @property {{id: number, leader: number | null, heard_seconds: number | null, role_seconds: number}[]} contacts
 * @property {{id: number | null, heartbeats_per_second: number | null, memory_bytes: number | null}[]} load
 * @property {number | null} archive_age_seconds Of the continuous backup, if there is one.
 * @property {{address: string, advice: string}[]} rejections The nodes that don't let this one in.
 * @property {string | null} denial Why the user may not see load and events.
 *
 * @typedef {object} Point
 * @property {number} time_ms
 * @property {number | null} commits_per_second
 * @property {number | null} reads_per_second
 * @property {number | null} writes_per_second
 * @property {number | null} read_seconds
 * @property {number | null} write_seconds
 * @property {Record<string, number>} sync_p99_seconds
 *
 * @typedef {object} Outage An incident as `explain --json` prints it.
 * @property {"election" | "pause"} kind
 * @property {number} from_ms
 * @property {number | null} unknown_since_ms Set if it began between this time and `from_ms`.
 * @property {number | null} until_ms
 * @property {"ongoing" | "major" | "minor"} severity
 * @property {number} group The rank of its group of similar incidents, from 0.
 * @property {{code: string, node: number | null}} cause
 * @property {number | null} writes_stopped_seconds
 * @property {number | null} term
 * @property {number | null} leader
 * @property {number | null} [previous_leader]
 * @property {number | null} [previous_term]
 * @property {string[]} sentences
 *
 * @typedef {{time: string, node: number, term: number | null, voted_for: number | null, sentence: string}} Step
 * @typedef {{outages: Outage[], remarks: string[], steps: Step[]}} History
 * @typedef {{number: number, report: Report, points: Point[], history: History | null}} Live
 *
 * @typedef {{prefix: string, keys: number, bytes: number}} Prefix
 * @typedef {Prefix & {is_complete: boolean, prefixes: Prefix[], left_out: number}} Prefixes
 * @typedef {{text: string, is_escaped: boolean, omitted_bytes: number}} Excerpt
 * @typedef {{key: string, type: string, bytes: number, ttl: string, preview: Excerpt | null}} Row
 * @typedef {{keys: Row[], next: string | null, stale: string | null}} List
 *
 * @typedef {object} Key
 * @property {string} type
 * @property {number} bytes
 * @property {string} ttl
 * @property {number} version
 * @property {number} mod_index
 * @property {Excerpt} value
 * @property {number | null} length
 * @property {Excerpt[][] | null} elements
 * @property {string | null} stale
 *
 * @typedef {{enter: {token: string}, live: Live, prefixes: Prefixes, keys: List, key: Key | null}} Answers
 */

/** What the page shows counts as out of date if no answer has confirmed it for this long. */
export const MAX_AGE_MS = 5000;

/** The program has answered with an error. */
export class Refusal extends Error {
  /** @param {number} status @param {{message: string, hint?: string | null}} error */
  constructor(status, { message, hint }) {
    super(message);
    this.status = status;
    this.hint = hint;
  }
}

/**
 * @template {keyof Answers} Name
 * @param {Name} name @param {Record<string, string>} query @param {AbortSignal} [signal]
 * @returns {Promise<Answers[Name]>}
 */
export async function ask(name, query, signal, secret = localStorage.getItem("token")) {
  const headers = { Authorization: `Bearer ${secret}` };
  const response = await fetch(`api/${name}?${new URLSearchParams(query)}`, { headers, signal });
  if (response.ok) return response.json();
  const { error } = await response
    .json()
    .catch(() => ({ error: { message: response.statusText } }));
  throw new Refusal(response.status, error);
}

/**
 * Exchanges the ticket of a printed link for the token, which only this host and port can read.
 * @returns {Promise<string | undefined>} Why a valid ticket was refused.
 */
export async function enter() {
  const ticket = location.hash.match(/^#([0-9a-f]{32})$/)?.[1];
  if (!ticket) return;
  history.replaceState(null, "", "#cluster");
  // If this browser has used the link before, it still has the token.
  const answer = await ask("enter", {}, undefined, ticket).catch((error) => error);
  if (answer instanceof Refusal && answer.status === 403) return answer.message;
  if (answer.token) localStorage.setItem("token", answer.token);
}
