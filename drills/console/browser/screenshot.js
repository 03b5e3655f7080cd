// Takes the tutorial's screenshot of a node whose consumer fails for a while and recovers.

import { setTimeout as sleep } from "node:timers/promises";
import { startBrowser } from "./browser.js";
import { SECRET, startSite, until } from "./site.js";

/** The charts have one bar per minute. */
const MINUTES = 20;
const OUTAGE = { from: 9, until: 13 };

const site = await startSite({ wal: {}, compat: undefined, intake: undefined, backup: undefined, archive: undefined });
site.config.sources.github.verify.secret = SECRET;
await site.reload();
site.consumer.status = 503;

const started = Date.now();
const minute = () => (Date.now() - started) / 60_000;
for (let number = 0; minute() < MINUTES; number += 1) {
  site.consumer.rejection = minute() >= OUTAGE.from && minute() < OUTAGE.until ? "database timeout" : "";
  const source = ["payments", "github", "payments", "billing"][number % 4];
  const send = () => site.post(source, `push_${number}`, JSON.stringify({ type: "invoice.paid", number }));
  await send();
  if (number % 40 === 0) await send();
  await sleep(600 + 200 * Math.sin(minute() / 2));
}
await until("every delivery", async () => (await site.get("report")).deliveries.waiting === 0);

const { browser, page } = await startBrowser(site.admin);
await page.setViewportSize({ width: 1280, height: 1012 });
await page.goto(`${site.admin}console/#/?period=hour`);
await page.getByText("per 1 min").first().waitFor();
await page.screenshot({ path: "docs/console.png", caret: "initial", animations: "disabled" });
await browser.close();
await site.stop();
