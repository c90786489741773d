// Numbers, sizes and times, as the commands print them. An unknown one is a dash.

/** @typedef {number | null | undefined} Figure */

/** @param {Figure} number */
export function count(number) {
  return number == null ? "-" : Math.round(number).toLocaleString("en-US");
}

/** @param {number} number @param {string} one @param {string} more */
export function counted(number, one, more) {
  return `${count(number)} ${number === 1 ? one : more}`;
}

/** @param {Figure} number */
export function rate(number) {
  return number == null ? "-" : `${count(number)}/s`;
}

/** @param {Figure} size */
export function bytes(size) {
  if (size == null) return "-";
  if (size < 1024) return `${size} B`;
  const power = Math.min(4, Math.floor(Math.log2(size) / 10));
  return `${(size / 1024 ** power).toFixed(1)} ${"KMGT"[power - 1]}iB`;
}

/** @param {Figure} seconds */
export function duration(seconds) {
  if (seconds == null) return "-";
  /** @param {number} number */
  const short = (number) => Number(number.toPrecision(3));
  if (seconds === 0) return "0";
  if (seconds < 1e-3) return `${Math.round(seconds * 1e6)} \u00b5s`;
  if (seconds < 1) return `${short(seconds * 1e3)} ms`;
  if (seconds < 60) return `${short(seconds)} s`;
  const [days, hours, minutes] = [86400, 3600, 60].map((unit) => Math.floor(seconds / unit));
  if (days) return `${days}d ${hours % 24}h`;
  return hours ? `${hours}h ${minutes % 60}m` : `${minutes}m ${Math.floor(seconds % 60)}s`;
}

/** The time of day in UTC, as in the nodes' logs. @param {number} ms */
export function clock(ms, withDate = false) {
  const time = new Date(ms).toJSON() ?? "";
  return withDate ? time.slice(0, 16).replace("T", " ") : time.slice(11, 19);
}
