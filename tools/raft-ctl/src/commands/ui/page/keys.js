// Keys by prefix. What is shown is in the address, so links, Back and Reload work. It is read again
// and again, and says so when it is old.

/** @import { Excerpt, Key, List, Prefixes } from "./api.js" */
import { ask, MAX_AGE_MS, Refusal } from "./api.js";
import { byId, fact, field, fill, html, notice, visible } from "./dom.js";
import { bytes, clock, count, counted } from "./format.js";

const REFRESH_MS = 1000;
/** Counting reads all keys, so it is followed by a pause of this many times its duration. */
const COUNT_PAUSE_FACTOR = 20;
const MAX_COUNT_PAUSE_MS = 300_000;
/** A request through a broken tunnel may never end by itself. */
const [READ_TIMEOUT_MS, COUNT_TIMEOUT_MS] = [30_000, 300_000];

/** Ends the requests for the address before. */
let requests = new AbortController();
/** The sums that are shown. @type {{prefix: string, atMs: number, nextMs: number} | null} */
let summed = null;
/** The list that is shown. @type {{address: string, atMs: number} | null} */
let listed = null;

/** @param {Record<string, string>} query */
function address(query) {
  return `#keys?${new URLSearchParams(Object.entries(query).filter(([, value]) => value))}`;
}

/** @param {Record<string, string>} query @param {string} text */
function link(query, text, style = "data") {
  return html("a", { href: address(query), class: style }, text);
}

/** @param {AbortSignal} signal @param {number} ms */
function within(signal, ms) {
  return AbortSignal.any([signal, AbortSignal.timeout(ms)]);
}

/** @param {string} text */
function dim(text) {
  return html("p", { class: "dim" }, text);
}

/** @param {string[]} names The heading of each column. @param {Element[][]} rows */
function table(names, rows) {
  const heads = names.map((name, at) => html("th", { class: rows[0][at].className }, name));
  const body = html("tbody", {}, ...rows.map((cells) => html("tr", {}, ...cells)));
  return html("table", {}, html("thead", {}, html("tr", {}, ...heads)), body);
}

/** Stops reading. What is shown stays. */
export function stopKeys() {
  requests.abort();
}

/** @param {URLSearchParams} query @param {boolean} isPaused Whether to read only once. */
export function showKeys(query, isPaused) {
  const [prefix, from, key] = ["prefix", "from", "key"].map((name) => query.get(name) ?? "");
  requests.abort();
  requests = new AbortController();
  const { signal } = requests;
  let takesFocus = byId("browser").contains(document.activeElement);
  field("prefix").value = visible(prefix);
  showPath(prefix);
  if (listed?.address !== address({ prefix, from })) {
    listed = null;
    byId("key").hidden = true;
    fill("list", dim("Reading the keys..."));
  }
  if (summed?.prefix !== prefix) {
    summed = null;
    fill("total");
    fill("prefixes", dim("Counting the keys..."));
  }
  let isCounting = false;
  const refresh = async () => {
    await readKeys({ prefix, from }, key, within(signal, READ_TIMEOUT_MS));
    if (takesFocus) byId(key ? "key" : "list").focus();
    // A long count doesn't hold up the keys.
    if (isCounting) return;
    isCounting = true;
    countKeys(prefix, signal).finally(() => {
      isCounting = false;
    });
  };
  /** @param {() => Promise<void>} read */
  const repeat = async (read) => {
    const isFinal = await read().then(
      () => false,
      (error) => signal.aborted || showError(error, prefix),
    );
    takesFocus = false;
    const next = () => signal.aborted || repeat(document.hidden ? async () => {} : refresh);
    if (!isFinal && !isPaused) setTimeout(next, REFRESH_MS);
  };
  repeat(refresh);
}

/** @param {{prefix: string, from: string}} place @param {string} key @param {AbortSignal} signal */
async function readKeys(place, key, signal) {
  const list = await ask("keys", place, signal);
  const found = key ? await ask("key", { key }, signal) : null;
  const stale = list.stale ?? found?.stale;
  const why = `It comes from a single node, and no majority has confirmed it: ${stale}.`;
  fill("keys-notice", stale && notice("warn", "This may be out of date.", why));
  byId("browser").hidden = false;
  byId("key").hidden = !key;
  listed = { address: address(place), atMs: Date.now() };
  showList(list, place.prefix, place.from);
  showKey(key, found, place);
  showAge();
}

/** Counts if that is due. @param {string} prefix @param {AbortSignal} signal */
async function countKeys(prefix, signal) {
  const atMs = Date.now();
  if (summed && atMs < summed.nextMs) return;
  let pauseMs = 0;
  try {
    showPrefixes(await ask("prefixes", { prefix }, within(signal, COUNT_TIMEOUT_MS)));
    pauseMs = Math.min(MAX_COUNT_PAUSE_MS, (Date.now() - atMs) * COUNT_PAUSE_FACTOR);
  } catch (error) {
    if (signal.aborted) return;
    fill("total");
    fill("prefixes", dim(`The keys can't be counted: ${messageOf(error)}`));
  }
  summed = { prefix, atMs, nextMs: Date.now() + pauseMs };
  showAge();
}

/** Says when the keys were read and counted, unless that was just now. */
export function showAge() {
  /** @param {{atMs: number} | null} shown */
  const timeIfOld = (shown) => shown && Date.now() - shown.atMs > MAX_AGE_MS && clock(shown.atMs);
  const [readAt, countedAt] = [listed, summed].map(timeIfOld);
  const text = `The keys were read at ${readAt} UTC, and may have changed or expired since.`;
  fill("keys-age", readAt && notice("warn", "This is out of date.", text));
  fill("counted", countedAt && `as of ${countedAt} UTC`);
}

/** @param {unknown} error */
function messageOf(error) {
  return error instanceof Error ? error.message : "";
}

/**
 * @param {unknown} error @param {string} prefix
 * @returns {boolean} Whether to give up. The nodes record each denial.
 */
function showError(error, prefix) {
  byId("browser").hidden = true;
  listed = null;
  showAge();
  if (error instanceof Refusal && error.status === 403) {
    const title = `You may not read ${prefix ? "these" : "all"} keys.`;
    const advice = "The monitor privilege shows no keys. If you may read a prefix, enter it above.";
    fill("keys-notice", notice("warn", title, advice), dim(error.message));
  } else {
    const hint = error instanceof Refusal && error.hint;
    const failure = notice("bad", "The keys can't be read:", messageOf(error));
    fill("keys-notice", failure, hint && dim(hint));
  }
  return error instanceof Refusal && error.status < 500;
}

/** @param {string} prefix */
function showPath(prefix) {
  const parts = prefix.match(/[/:]*[^/:]+[/:]?|[/:]+/g) ?? [];
  const links = parts.map((part, at) => link({ prefix: parts.slice(0, at + 1).join("") }, part));
  fill("path", ...(prefix ? [link({}, "all keys", ""), ...links] : []));
}

/** @param {Prefixes} sums */
function showPrefixes(sums) {
  const all = `${counted(sums.keys, "key", "keys")}, ${bytes(sums.bytes)}`;
  fill("total", sums.is_complete ? all : `only the first ${all}`);
  const rows = sums.prefixes.map(({ prefix, keys, bytes: size }) => {
    const rest = prefix.slice(sums.prefix.length);
    const name = rest ? link({ prefix }, rest) : html("span", { class: "dim" }, "(other keys)");
    const share = html("meter", {
      value: size,
      max: sums.bytes,
      "aria-label": "Share of the size",
    });
    return [
      html("td", { class: "wide" }, name, share),
      html("td", { class: "number" }, count(keys)),
      html("td", { class: "number" }, bytes(size)),
    ];
  });
  const more = counted(sums.left_out, "smaller prefix is", "smaller prefixes are");
  fill(
    "prefixes",
    rows.length > 0 && table(["Prefix", "Keys", "Size"], rows),
    sums.left_out > 0 && dim(`${more} left out.`),
  );
}

/** @param {List} list @param {string} prefix @param {string} from */
function showList({ keys, next }, prefix, from) {
  const rows = keys.map((row) => {
    const value = row.type === "string" && row.preview && excerpt(row.preview);
    const preview = value || html("span", { class: "dim" }, row.preview?.text ?? "(long value)");
    return [
      html("td", { class: "name" }, link({ prefix, from, key: row.key }, row.key)),
      html("td", {}, row.type),
      html("td", { class: "number" }, bytes(row.bytes)),
      html("td", { class: row.ttl.length > 20 ? "why" : "" }, row.ttl),
      html("td", { class: "preview" }, preview),
    ];
  });
  const names = ["Key", "Type", "Value size", "Time to live", "Value"];
  const pages = [
    from && link({ prefix }, "First page", ""),
    next && link({ prefix, from: next }, "Next page", ""),
  ];
  fill(
    "list",
    html("div", { class: "heading" }, html("h2", {}, "Keys"), html("nav", {}, ...pages)),
    rows.length
      ? table(names, rows)
      : dim(prefix ? "No key has this prefix." : "There are no keys."),
  );
}

/** A value, with a mark if it isn't exactly what is stored. @param {Excerpt} value */
function excerpt({ text, is_escaped, omitted_bytes }) {
  const isEscaped = is_escaped || visible(text) !== text;
  return html(
    "span",
    {},
    isEscaped && html("small", { class: "mark" }, "escaped"),
    html("span", { class: "data" }, text),
    omitted_bytes > 0 && html("small", { class: "mark" }, `and ${bytes(omitted_bytes)} more`),
  );
}

/** @param {string} name @param {Key | null} key @param {Record<string, string>} list */
function showKey(name, key, list) {
  const title = html("h2", { class: "data" }, name);
  const heading = html("div", { class: "heading" }, title, link(list, "Close", ""));
  if (!key) return fill("key", heading, dim("There is no such key."));
  const facts = html(
    "dl",
    { class: "facts" },
    fact("Type", key.type),
    key.length !== null && fact("Length", count(key.length)),
    fact("Size", bytes(key.bytes)),
    fact("Time to live", key.ttl),
    fact("Version", count(key.version)),
    fact("Changed by entry", count(key.mod_index)),
  );
  const { elements, length } = key;
  const rows = elements?.map((parts) => {
    return html("tr", {}, ...parts.map((part) => html("td", {}, excerpt(part))));
  });
  const value = rows ? html("table", {}, html("tbody", {}, ...rows)) : excerpt(key.value);
  const cuts = [
    (rows?.length ?? 0) < (length ?? 0) && `the first ${count(rows?.length)} of ${count(length)}`,
    elements?.flat().some((part) => part.omitted_bytes) && "the beginning of long elements",
    key.value.omitted_bytes > 0 && "the beginning",
  ].filter(Boolean);
  const advice = "raft-ctl export prints all of it.";
  const cut = cuts.length > 0 && notice("warn", `This is only ${cuts.join(", and ")}.`, advice);
  fill("key", heading, facts, cut, html("div", { id: "value" }, value));
}

byId("search").addEventListener("submit", (event) => {
  event.preventDefault();
  const query = { prefix: field("prefix").value };
  summed = null;
  if (location.hash === address(query)) dispatchEvent(new HashChangeEvent("hashchange"));
  else location.hash = address(query);
});
