// Keys by prefix. What is shown is in the address, so links, Back and Reload work.

/** @import { Key, List, Prefixes } from "./api.js" */
import { ask, Refusal } from "./api.js";
import { byId, fact, field, fill, html, notice, visible } from "./dom.js";
import { bytes, count, counted } from "./format.js";

/** Ends the requests for the address before. */
let requests = new AbortController();
/** The prefix whose sums are shown. Counting again would read all its keys. @type {string | null} */
let summed = null;
/** @type {string | null} */
let listed = null;

/** @param {Record<string, string>} query */
function address(query) {
  return `#keys?${new URLSearchParams(Object.entries(query).filter(([, value]) => value))}`;
}

/** @param {Record<string, string>} query @param {string} text */
function link(query, text, style = "data") {
  return html("a", { href: address(query), class: style }, text);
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

/** @param {URLSearchParams} query */
export async function showKeys(query) {
  const [prefix, from, key] = ["prefix", "from", "key"].map((name) => query.get(name) ?? "");
  requests.abort();
  requests = new AbortController();
  const { signal } = requests;
  const hadFocus = byId("browser").contains(document.activeElement);
  field("prefix").value = visible(prefix);
  showPath(prefix);
  if (listed !== address({ prefix, from })) fill("list", dim("Reading the keys..."));
  if (summed !== prefix) {
    summed = null;
    fill("total");
    fill("prefixes", dim("Counting the keys..."));
  }
  try {
    const list = await ask("keys", { prefix, from }, signal);
    const found = key ? await ask("key", { key }, signal) : null;
    const stale = list.stale ?? found?.stale;
    const why = `It comes from a single node, and no majority has confirmed it: ${stale}.`;
    fill("keys-notice", stale && notice("warn", "This may be out of date.", why));
    byId("browser").hidden = false;
    byId("key").hidden = !key;
    showList(list, prefix, from);
    showKey(key, found, { prefix, from });
    if (hadFocus) byId(key ? "key" : "list").focus();
    if (summed !== prefix) showPrefixes(await ask("prefixes", { prefix }, signal));
    summed = prefix;
  } catch (error) {
    if (!signal.aborted) showError(error, prefix);
  }
}

/** @param {unknown} error @param {string} prefix */
function showError(error, prefix) {
  byId("browser").hidden = true;
  if (error instanceof Refusal && error.status === 403) {
    const title = `You may not read ${prefix ? "these" : "all"} keys.`;
    const advice = "The monitor privilege shows no keys. If you may read a prefix, enter it above.";
    return fill("keys-notice", notice("warn", title, advice), dim(error.message));
  }
  const hint = error instanceof Refusal && error.hint;
  const message = error instanceof Error ? error.message : "";
  fill("keys-notice", notice("bad", "The keys can't be read:", message), hint && dim(hint));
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
  listed = address({ prefix, from });
  const rows = keys.map((row) => {
    const style = row.type === "string" && row.preview !== null ? "data" : "dim";
    const preview = html("span", { class: style }, row.preview ?? "(long value)");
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
  const rows = key.elements?.map((words) => {
    return html("tr", {}, ...words.map((word) => html("td", { class: "data" }, word)));
  });
  const value = rows ? html("table", {}, html("tbody", {}, ...rows)) : key.value;
  const isCut = key.is_cut || (rows?.length ?? 0) < (key.length ?? 0);
  fill(
    "key",
    heading,
    facts,
    html("div", { id: "value", class: "data" }, value),
    key.is_escaped && dim("Binary and control characters are shown as escapes."),
    isCut && dim("This is only the beginning. raft-ctl export prints all of it."),
  );
}

byId("search").addEventListener("submit", (event) => {
  event.preventDefault();
  const query = { prefix: field("prefix").value };
  summed = null;
  if (location.hash === address(query)) showKeys(new URLSearchParams(query));
  else location.hash = address(query);
});
