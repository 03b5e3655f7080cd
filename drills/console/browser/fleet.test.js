// Two nodes of a fleet, seen through the console of one. The steps run in order.

import assert from "node:assert/strict";
import { startBrowser } from "./browser.js";
import { startFleet, startTraffic, until } from "./site.js";
import { runSteps, userOf } from "./steps.js";

const { one, two, stop } = await startFleet();
const session = await startBrowser(one.admin);
const { page, screenshot } = session;
const { main, rows, card, see, seeRows, idle, press, open, dialog, toast, visit } = userOf(page);

let [erased, dead] = ["", ""];
let stopTraffic = async () => {};

/**
 * Creates a managed source with a paused sink, and sends two hooks to the second node.
 * @param {string} name
 */
async function createWithBacklog(name) {
  const sinks = ["app", "spare"].map((sink) => ({ name: sink, type: "log", paused: sink === "app" }));
  await one.send("tenants/acme/sources", { name, verify: "none", sinks });
  for (const key of ["a", "b"]) await two.post(`acme/${name}`, key);
  await until("the deliveries", async () => (await two.get(`hooks?source=${name}`)).items.length === 2);
}

const steps = {
  async "the overview and the sources add up both nodes"() {
    await one.post("payments", "evt_1", `{"type":"charge.succeeded","amount":1}`);
    await two.post("payments", "evt_2", `{"type":"charge.succeeded","amount":2}`);
    await until("the deliveries", () => one.consumer.requests === 2 && two.consumer.requests === 2);
    two.consumer.rejection = "unknown order";
    erased = await two.post("billing", "evt_3");
    dead = await two.post("billing", "evt_4");
    await until("the dead letters", async () => (await two.get("status")).queue.dead === 2);
    await page.goto(`${one.admin}console/`);
    await see(/hooks-1.*hooks-2/, card("Nodes"));
    await see("Accepted4");
    await screenshot("fleet-overview");
    await open("s", "Sources");
    await see(/^payments.*ledger20$/, rows);
  },

  async "events name their node, and one node can be chosen"() {
    await open("e", "Events");
    await seeRows(4);
    await see(/evt_2.*hooks-2/, rows);
    await screenshot("fleet-events");
    await page.getByLabel("Show").selectOption("hooks-2");
    await seeRows(3);
    await page.getByLabel("Show").selectOption("");
    await seeRows(4);
    assert.equal((await one.get("events?scope=fleet&archived=true")).scope, undefined);
  },

  async "a hook of the other node is erased, found by its body, shown and resent once"() {
    await rows.filter({ hasText: erased }).locator("input").press("Space");
    await press(`Preview ${erased}`);
    await see("Timeline", card("Preview"));
    await press("Erase selected…");
    await press("Erase");
    await seeRows(3);
    assert(await card("Preview").isHidden());
    assert.equal((await two.get(`hooks/${erased}/history`)).state, "erased");
    two.consumer.rejection = "";
    await page.goto(`${one.admin}console/#/events?where=body.amount==2`);
    await seeRows(1);
    await rows.locator("a").press("Enter");
    await see("hooks-2", card("Summary"));
    await see("ledger", card("What each sink would receive now"));
    const before = [one, two].map(({ consumer }) => consumer.requests);
    await press("Resend…");
    await see("Resend 1 hook?", page.locator("dialog"));
    await press("Resend");
    await until("the deliveries", () => two.consumer.requests === before[1] + 2);
    await idle();
    assert.equal(one.consumer.requests, before[0]);
  },

  async "a mismatch of the other node is left by a purge, compared and discarded"() {
    await one.send("tenants/acme/sources", { name: "noise", verify: "none", sinks: [{ type: "log" }] });
    stopTraffic = startTraffic(() => one.post("acme/noise", ""));
    await two.post("payments", "evt_2", `{"type":"charge.refunded","amount":2}`);
    await until("the mismatch", async () => (await two.get("dlq?status=mismatch")).items.length === 2);
    await visit("dead-letters");
    await press("Purge all…");
    await see(/Purge 1 dead letter\?.*This leaves out 2 mismatches/, dialog);
    await press("Cancel");
    await dialog.waitFor({ state: "detached" });
    await visit("events?status=mismatch");
    await see(/charge.refunded.*hooks-2/, rows);
    await rows.locator("a").press("Enter");
    await see(/on hooks-2.*- +"type": "charge.succeeded"/, card("Mismatch"));
    await press("Discard…");
    await press("Discard");
    await see("Discarded 2 mismatches.", toast);
    assert.equal((await two.get("dlq")).items.length, 1);
  },

  async "a deletion counts the hooks of the other node, and the audit log has the rows of both"() {
    await createWithBacklog("gone");
    await visit("source?tenant=acme&source=gone");
    await press("Delete…");
    await see("The source has 2 deliveries waiting.", dialog);
    await press("Delete");
    await see("Deleted the source", toast);
    await two.send("config/reload", {});
    await visit("audit");
    await see("Admin actions on all nodes");
    await see(/source.delete.*Turned into dead letters: 2 deliveries.*hooks-1/, rows);
    await see(/config.reload.*hooks-2/, rows);
    await screenshot("fleet-audit");
    await until("the dead letters", async () => (await two.get("dlq?source=gone")).items.length === 2);
    await two.send("dlq/purge", { source: "gone" });
  },

  async "a lost node is named, and rescued from the Fleet page"() {
    await createWithBacklog("held");
    const { run } = await two.send("backups", {});
    await until("the backup", async () => (await two.get("backups")).runs_ended >= run);
    await two.stop();
    await see("does not cover hooks-2", page.locator("#partial"));
    await open("o", "Overview");
    await see("the counts are incomplete", card("Balance"));
    await visit("dead-letters");
    await press("Purge all…");
    await see("Nothing matches. The count is unknown for hooks-2", toast);
    await visit("edit-source?tenant=acme&source=held");
    await main.getByRole("button", { name: "Remove sink" }).first().press("Enter");
    await press("Review…");
    await see(/The sink app has 0 deliveries waiting on the nodes that answered.*unknown for hooks-2/, dialog);
    await press("Cancel");
    await main.getByRole("link", { name: "Cancel" }).press("Enter");
    await press("Discard");
    await press("Delete…");
    await see("The count is unknown for hooks-2, which did not answer.", dialog);
    await screenshot("fleet-delete");
    await press("Delete");
    await see("Deleted the source", toast);
    await visit("audit");
    await see(/source.delete.*Not counted on hooks-2/, rows);
    await open("f", "Fleet");
    await see(/hooks-2.*silent/, rows);
    await screenshot("fleet");
    await press("Rescue hooks-2");
    await press("Rescue");
    // In disk mode, a killed node may have had hooks that are newer than its backup.
    await see(/hooks-2incomplete.*may be missing.*hooks-13 hooks/, card("Rescues"));
    await screenshot("fleet-rescued");
    await open("d", "Dead letters");
    await see(new RegExp(`${dead}.*hooks-1`), rows);
    assert.equal(await main.getByText(erased).count(), 0);
  },
};

runSteps("web console of a fleet", steps, session, () => stopTraffic().finally(stop));
