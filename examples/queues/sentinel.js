// The options of ioredis for a URL such as `sentinel://HOST:PORT/DB;sentinel://HOST:PORT/DB`.

/** Returns nothing for another kind of URL. @param {string} url */
function sentinelOptions(url) {
  if (!url.startsWith("sentinel:")) {
    return undefined;
  }
  const parts = url.split(";").map((part) => new URL(part));
  const sentinels = parts.map((part) => ({ host: part.hostname, port: Number(part.port) }));
  const db = Number(parts[0].pathname.slice(1));
  return { sentinels, name: "mymaster", db };
}

module.exports = { sentinelOptions };
