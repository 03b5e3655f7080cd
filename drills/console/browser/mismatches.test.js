// An operator judges mismatches, and no action on many hooks includes one unasked. Hooks arrive meanwhile.
// The steps share a node and run in order.

import assert from "node:assert/strict";
import { diffLines } from "../../../engine/console/diff.js";
import { startBrowser } from "./browser.js";
import { SECRET, startSite, startTraffic, until } from "./site.js";
import { runSteps, userOf } from "./steps.js";

const site = await startSite();
const { consumer, config } = site;
const sinks = [{ name: "app", type: "http", url: `${site.consumerUrl}app`, allow_unsigned: true }];
const events = { dedupe: { json: "id" }, event_type: { json: "type" }, sinks };
const signed = { ...events, verify: { type: "github", secret: "an-outdated-secret" }, on_verify_failure: "quarantine" };
Object.assign(config.sources, {
  pay: { ...events, verify: { type: "none" } },
  signed,
  noise: { verify: { type: "none" }, sinks: [{ type: "log" }] },
});
await site.reload();

const stopTraffic = startTraffic(() => site.post("noise", ""));
const session = await startBrowser(site.admin);
const { page, screenshot } = session;
const { main, rows, card, see, seeRows, idle, press, assertFits, dialog, toast, visit, field } = userOf(page);

/** @type {(id: string, type: string) => string} */
const bodyOf = (id, type) => JSON.stringify({ id, type, amount: 1200, currency: "eur", note: "<b>text</b>" });
/** @type {(query: string) => Promise<{ id: string }[]>} */
const deadLetters = async (query) => (await site.get(`dlq?${query}`)).items;
/** @type {(query: string, count: number) => Promise<void>} */
const untilDead = (query, count) =>
  until(`${count} dead letters`, async () => (await deadLetters(query)).length === count);
/** @param {string} id */
const untilDelivered = (id) => until("the delivery", () => consumer.delivered.has(`/app ${id}`));

/**
 * Sends two events with one ID, and returns the IDs of their hooks.
 * @param {string} key
 */
async function postMismatch(key) {
  consumer.rejection = "";
  const count = (await deadLetters("status=mismatch")).length;
  const first = await site.post("pay", "", bodyOf(key, "payment.authorised"));
  await untilDelivered(first);
  await site.post("pay", "", bodyOf(key, "payment.refunded"));
  await untilDead("status=mismatch", count + 1);
  return { first, second: (await deadLetters("status=mismatch"))[0].id };
}

/** Makes three ordinary dead letters. */
async function postRejected() {
  consumer.rejection = "unknown order";
  for (let n = 0; n < 3; n += 1) await site.post("pay", "", bodyOf(crypto.randomUUID(), "payment.failed"));
  await untilDead("status=422", 3);
  consumer.rejection = "";
}

const steps = {
  async "the difference keeps the neighbours of each change"() {
    const show = (/** @type {string[]} */ ...texts) =>
      diffLines(.../** @type {[string, string]} */ (texts.map((text) => [...text].join("\n"))))
        .map(({ kind, text }) => ({ same: "", omitted: "", removed: "-", added: "+" })[kind] + text)
        .join("");
    assert.equal(show("abcdefghijklm", "abcXefghijlmY"), "…bc-d+Xef…ij-klm+Y");
    assert.equal(show("aa", "aaa"), "aa+a");
    assert.equal(show("x".repeat(2000), "y".repeat(2000)), "-x".repeat(2000) + "+y".repeat(2000));
  },

  async "the problem leads to the mismatch, which is compared with the first hook and discarded"() {
    const { first, second } = await postMismatch("pay_77");
    await page.goto(`${site.admin}console/#/?tenant=default&source=pay`);
    await main.locator('[data-subject="pay"]').getByRole("link", { name: "Review" }).press("Enter");
    await see("Mismatches", main.locator("h1"));
    await see("has the event id of an earlier hook");
    await seeRows(1);
    await screenshot("mismatches-list");
    await rows.getByRole("link", { name: second }).press("Enter");
    await see(first, card("Mismatch"));
    assert.deepEqual(await card("Mismatch").locator("del, ins").allTextContents(), [
      '-   "type": "payment.authorised",',
      '+   "type": "payment.refunded",',
    ]);
    await see("Kept as a mismatch for app", card("Timeline"));
    await assertFits();
    await screenshot("mismatches-hook");
    await press("Discard…");
    await see("Discard 1 mismatch?", dialog);
    await press("Discard");
    await see("Discarded 1 mismatch.", toast);
    await see("purged", card("Summary"));
    await card("Mismatch").getByRole("link", { name: first }).press("Enter");
    await see("payment.authorised", main.locator("h1"));
    assert(!consumer.delivered.has(`/app ${second}`));
  },

  async "a discarded mismatch fails no check"() {
    await visit("?tenant=default&source=pay");
    await see("no accepted hook is missing", card("Balance").locator("h2.good"));
    site.run("report", "--source", "pay", "--check", "--strict");
  },

  async "a mismatch is delivered from its page"() {
    const { second } = await postMismatch("pay_78");
    await visit(`hook?id=${second}`);
    await press("Deliver…");
    await see("Deliver 1 mismatch?", dialog);
    await press("Deliver");
    await untilDelivered(second);
    await see("delivered", card("Summary"));
    assert.doesNotMatch(await main.innerText(), /Discard…|is kept as a mismatch/);
  },

  async "a replay or a purge counts a mismatch apart, and leaves it"() {
    const { second } = await postMismatch("pay_79");
    const actions = { "Replay all…": "Replay", "Purge all…": "Purge", "Replay selected": "Replay" };
    for (const [action, verb] of Object.entries({ ...actions, "Purge selected…": "Purge" })) {
      await postRejected();
      await visit("dead-letters");
      await seeRows(4);
      if (action.includes("selected")) await page.getByLabel("Select all").press("Space");
      await press(action);
      await see(new RegExp(`^${verb} 3 dead letters\\?.*This leaves out 1 mismatch\\.`), dialog);
      assert(!(await dialog.getByRole("checkbox").isChecked()));
      await screenshot(`mismatches-${verb.toLowerCase()}`);
      await press(verb);
      await see(/(Queued|Purged) 3 dead letters/, toast);
      await seeRows(1);
      await see(second, rows);
    }
    await press("Purge all…");
    await see("Nothing was purged. This leaves out 1 mismatch.", toast);
    await untilDead("status=mismatch", 1);
  },

  async "the status mismatch selects events, and a resend says what it leaves out"() {
    const [{ id }] = await deadLetters("status=mismatch");
    await visit("events");
    await field("Status").fill("mismatch");
    await press("Filter");
    await seeRows(1);
    await see(/payment.refunded.*deadmismatch/, rows);
    await screenshot("mismatches-events");
    await postRejected();
    await visit("events?source=pay&state=dead");
    await press("Resend all matching…");
    await see(/Resend 3 hooks\?.*This leaves out 1 mismatch/, dialog);
    assert.doesNotMatch(await dialog.innerText(), /skipped/);
    await press("Resend");
    await see("Queued 3 hooks for delivery. Left out 1 mismatch.", toast);
    await seeRows(1);
    assert(!consumer.delivered.has(`/app ${id}`));
  },

  async "a mismatch is included on request"() {
    const [{ id }] = await deadLetters("status=mismatch");
    await postRejected();
    await visit("dead-letters");
    await press("Replay all…");
    await dialog.getByLabel("Also deliver 1 mismatch").press("Space");
    await press("Replay");
    await see("Queued 4 dead letters for delivery.", toast.locator(".good"));
    await untilDelivered(id);
    await postMismatch("pay_80");
    await postRejected();
    await visit("dead-letters");
    await press("Purge all…");
    await dialog.getByLabel("Also discard 1 mismatch").press("Space");
    await press("Purge");
    await see("Purged 4 dead letters.", toast);
    await untilDead("", 0);
  },

  async "the quarantine shows its events, and a release says that one has become a mismatch"() {
    await site.post("signed", "", bodyOf("pay_1", "payment.authorised"));
    await site.post("signed", "", bodyOf("pay_1", "payment.refunded"));
    await site.post("signed", "", bodyOf("pay_2", "payment.authorised"));
    const forged = await site.post("signed", "", bodyOf("pay_3", "payment.forged"), "a-forged-secret");
    signed.verify.secret = SECRET;
    await site.reload();
    await visit("quarantine");
    await see(/pay_1payment.refunded/, rows);
    await screenshot("mismatches-quarantine");
    await press("Release all…");
    await press("Release");
    await see("Queued 2 hooks for delivery. 1 is kept as a mismatch.", toast);
    await seeRows(1);
    await press("Delete all…");
    await press("Delete");
    await seeRows(0);
    await visit("replays");
    await see(/Quarantine.*2without 1 mismatch/, rows);
    await visit(`hook?id=${forged}`);
    await see("The hook was deleted from quarantine.");
    assert.doesNotMatch(await main.innerText(), /deliver/i);
    await idle();
  },
};

runSteps("mismatches in the web console", steps, session, () => stopTraffic().finally(site.stop));
