// Enters a sink in the source form of a running node, for the tests that have started the sink's real server.
//
// The argument is JSON: `admin` is the node's address, `type` the sink type, and `fields` the values by field name.
// The result is the source `default/s` with the sink `out0`.

import assert from "node:assert/strict";
import { startBrowser } from "./browser.js";
import { toolsFor } from "./steps.js";

/** @type {{ admin: string, type: string, fields: Record<string, string> }} */
const { admin, type, fields } = JSON.parse(process.argv[2]);
const { browser, page, violations, screenshot } = await startBrowser(new URL(admin));
const { main, see, press, addSink } = toolsFor(page);

try {
  await page.goto(`${admin}/console/#/edit-source`);
  await page.getByLabel("Name", { exact: true }).fill("s");
  await main.getByText("Other settings of the source").press("Enter");
  await main.locator("[name=other]").fill(`{ "verify": "none" }`);
  await press("Remove sink");
  await addSink(type, { name: "out0", ...fields });
  await press("Review…");
  await press("Create");
  await see("Revision 1");
  await screenshot(`form-${type}`);

  // The form now has placeholders for the secrets, which a save must not store.
  await main.getByRole("link", { name: "Edit", exact: true }).press("Enter");
  await page.getByLabel("Transform").fill("body");
  await press("Review…");
  await see("sinks.out0.transform", page.locator("dialog"));
  assert.equal(await page.locator("dialog tbody tr").count(), 1);
  await press("Save");
  await see("Revision 2");
  assert.deepEqual(violations, []);
} catch (error) {
  console.error(await page.locator("body").innerText());
  throw error;
} finally {
  await browser.close();
}
