// Makes the picture in the manual: node screenshot.js PROGRAMS FILE

import { setTimeout as sleep } from "node:timers/promises";
import { Cluster, startBrowser } from "./cluster.js";

const [programs, path] = process.argv.slice(2);
const cluster = new Cluster(programs, { host: "127.0.0.1" });
const browser = await startBrowser();
try {
  const leader = await cluster.leader();
  const page = await browser.newPage({ viewport: { width: 1200, height: 1000 } });
  cluster.launch(
    "raft-ctl",
    "bench mixed --clients 8 --keys 1000 --rate 2000 --seconds 60".split(" "),
  );
  await sleep(6000);
  const link = await cluster.ui().link();
  await sleep(15_000);
  await cluster.kill(leader);
  await sleep(4000);
  cluster.start(leader);
  await sleep(9000);
  await page.goto(link.href);
  await sleep(2500);
  const last = await page.locator("#outages li").first().boundingBox();
  const clip = { x: 0, y: 0, width: 1200, height: last ? last.y + last.height : 1000 };
  await page.screenshot({ path, clip });
} finally {
  await browser.close();
  await cluster.close();
}
