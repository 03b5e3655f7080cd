// Lists, previews and reviews say what is true, and no typed work is lost. Hooks arrive meanwhile.
// The steps share a node and run in order.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { startBrowser } from "./browser.js";
import { SECRET, startSite, startTraffic, until } from "./site.js";
import { runSteps, userOf } from "./steps.js";

const [ADMIN, OTHER] = ["token-of-the-first-admin", "token-of-the-other-admin"];
/** Longer than two status polls, so that a list that is read only once or twice misses the outcome. */
const SLOW_MS = 5000;
const SHOP = "tenant=acme&source=shop";
const ROUTE = "tenants/acme/sources/shop";

const site = await startSite();
const { consumer, config } = site;
// The Redis sink is paused, so any address of the test will do.
const broker = site.consumerUrl.host;
Object.assign(config.admin, { token: ADMIN, credentials: { other: { token: OTHER, role: "admin" } } });
Object.assign(config.egress, { brokers: [broker] });
Object.assign(config.sources, { noise: { verify: { type: "none" }, sinks: [{ type: "log" }] } });
await site.reload();

const flow = () => startTraffic(() => site.post("noise", ""));
let stopTraffic = flow();
const session = await startBrowser(site.admin);
const { page, screenshot } = session;
const { main, rows, card, see, seeRows, idle, press, signIn, addSink, dialog, toast, visit, field } = userOf(page);

/** @param {string} name */
const httpSink = (name) => ({ name, type: "http", url: `${site.consumerUrl}${name}`, allow_unsigned: true });
/** @param {object[]} sinks */
const createShop = (...sinks) => site.send("tenants/acme/sources", { name: "shop", verify: "none", sinks });
/** @param {number} count */
const untilDead = (count) => until(`${count} dead letters`, async () => (await site.get("dlq")).items.length === count);

async function deleteShop() {
  const headers = { authorization: `Bearer ${ADMIN}`, "x-ankusa-api": "native" };
  assert((await fetch(`${site.admin}v1/${ROUTE}?deliveries=dead_letter`, { method: "DELETE", headers })).ok);
}

async function restart() {
  await stopTraffic();
  await site.restart();
  stopTraffic = flow();
}

const steps = {
  async "replayed dead letters return to the list when they fail again"() {
    consumer.rejection = "unknown order";
    for (let n = 0; n < 5; n += 1) await site.post("acme/billing", "");
    await untilDead(5);
    await page.goto(site.signInLink());
    await see("Overview", main.locator("h1"));
    consumer.delayMs = SLOW_MS;
    await visit("dead-letters?source=billing");
    await press("Replay all matching…");
    await press("Replay");
    await seeRows(0);
    await seeRows(5);
    assert.equal(consumer.requests, 10);
  },

  async "the period of dead letters is that of their arrival, which their rows show"() {
    const [{ received_at, died_at }] = (await site.get("dlq")).items;
    await field("Received since").fill(new Date(received_at + 1).toISOString());
    assert(died_at > received_at + 1);
    await press("Filter");
    await see("No dead letters match this filter.");
    await visit("dead-letters");
    await see(/received \d{4}-/, rows.locator('[data-label="Failed"]'));
    await screenshot("reviews-dead-letters");
    await visit("activity");
    assert(await field("Since").isVisible());
  },

  async "a resent event and its preview reach their outcome, and newer events do not displace its row"() {
    consumer.rejection = "";
    const id = await site.post("acme/billing", "");
    await visit("events");
    const row = rows.filter({ hasText: id });
    await see("waiting", row);
    await see("delivered", row);
    await until("the archive", async () => (await site.get(`hooks/${id}/history?body=true`)).body_base64);
    await row.getByRole("checkbox").press("Space");
    await press(`Preview ${id}`);
    await press("Resend selected…");
    await Promise.all(Array.from({ length: 60 }, () => site.post("noise", "")));
    await press("Resend");
    await see("waiting", row);
    await see(/^Statewaiting/, card("Preview").locator("dl"));
    await see("delivered", row);
    await see(/^Statedelivered/, card("Preview").locator("dl"));
    assert(await row.getByRole("checkbox").isChecked());
  },

  async "the waiting list follows its hooks, but not while rows are selected"() {
    await site.post("acme/billing", "");
    await visit("waiting?source=billing");
    await rows.getByRole("checkbox").press("Space");
    await until("the delivery", async () => !(await site.get("hooks?source=billing")).items.length);
    consumer.delayMs = 0;
    await sleep(SLOW_MS);
    assert.equal(await rows.count(), 1);
    await rows.getByRole("checkbox").press("Space");
    await seeRows(0);
  },

  async "a text that is copied from the view of a body is found"() {
    const json = await site.post("acme/billing", "", `{"customer":{"name":"Ngozi Okafor"},"lines":[1,2]}`);
    const options = { method: "POST", body: new URLSearchParams({ name: "Ngozi Okafor", plan: "team" }) };
    const form = (await (await fetch(`${site.ingest}webhooks/acme/billing`, options)).json()).id;
    for (const id of [json, form]) {
      await visit(`hook?id=${id}`);
      const lines = String(await card("Body").locator("pre").textContent()).split("\n");
      await page.getByLabel("Find a hook").fill(String(lines.find((line) => line.includes("Ngozi"))));
      await page.keyboard.press("Enter");
      await see("Events", main.locator("h1"));
      assert.deepEqual(await rows.locator("a").allTextContents(), [id]);
    }
  },

  async "the review and the previews say what becomes of waiting hooks"() {
    await createShop({ ...httpSink("app"), paused: true });
    const excluded = await site.post("acme/shop", "", `{"live":false}`);
    await site.post("acme/shop", "", `{"live":true}`);
    await visit(`edit-source?${SHOP}`);
    await field("Condition").fill("body.live && body.paid");
    await press("Review…");
    await see("write `and` in place of `&&`", main.locator("[role=alert]"));
    await field("Condition").fill("body.live");
    assert.equal(await main.locator("[role=alert]").count(), 0);
    await press("Try on recent hooks");
    await see(/skipped.*already waits for the sink, so it is still delivered/, rows);
    await press("Review…");
    await see(/has 2 waiting hooks.*delivered even if the new filter excludes it/, dialog);
    await screenshot("reviews-filter");
    await press("Save");
    await see("Revision 2");
    await visit(`hook?id=${excluded}`);
    await see("still delivered", card("What each sink would receive now"));
  },

  async "a Redis sink shows its envelope and its host, and takes over the hooks that wait under its name"() {
    await visit(`edit-source?${SHOP}`);
    await press("Remove sink");
    await addSink("redis", { name: "app", url: `redis://app:${SECRET}@${broker}/2`, paused: "true" });
    await press("Review…");
    await see(/^must not be empty$/, main.locator("[role=alert]"));
    await main.locator("[name=stream]").fill("hooks");
    await field("Transform").fill("{ 'is_live': body.live }");
    await press("Try on recent hooks");
    await see(/The message.*"body_base64": "eyJpc19saXZlIjp0cnVlfQ==".*decoded.*"is_live": true/s, rows);
    await rows.first().scrollIntoViewIfNeeded();
    await screenshot("reviews-envelope");
    await press("Review…");
    await see(/has 2 waiting hooks.*delivered with the new settings \(.*type/, dialog);
    await press("Save");
    await see(`redis://${broker}/[REDACTED]`, card("Settings of the sink app"));
    assert(!(await main.innerText()).includes(SECRET));
    await visit(`hook?id=${(await site.get(`hooks?${SHOP}`)).items[0].id}`);
    await card("What each sink would receive now").locator("summary").press("Enter");
    await see(/"body_base64".*ankusa_id/s, card("What each sink would receive now"));
    await card("What each sink would receive now").scrollIntoViewIfNeeded();
    await screenshot("reviews-hook-preview");
    await deleteShop();
  },

  async "a save does not overwrite a source that was created again, and the form keeps both changes"() {
    await site.send("tenants/acme/sources", { name: "fresh", verify: "none", sinks: [httpSink("app")] });
    await visit("edit-source?tenant=acme&source=fresh");
    await field("Transform").fill("{ 'mine': body }");
    await field("Event types").fill("paid");
    site.run("source", "delete", "--tenant", "acme", "--source", "fresh", "--yes");
    const sinks = [{ type: "log" }, { ...httpSink("app"), when: "body.theirs", transform: "body.theirs" }];
    await site.send("tenants/acme/sources", { name: "fresh", verify: "none", event_type: { json: "type" }, sinks });
    await press("Review…");
    await see(/The source was changed elsewhere.*Both have changed sinks\.app\.transform, where/, toast);
    assert.equal(await field("Condition").last().inputValue(), "body.theirs");
    await screenshot("reviews-conflict");
    await press("Review…");
    await press("Save");
    await see("Revision 3");
    const [log, { when, transform, events }] = (await site.get("tenants/acme/sources/fresh")).definition.sinks;
    assert.deepEqual([log.type, when, transform, events], ["log", "body.theirs", "{ 'mine': body }", ["paid"]]);
  },

  async "the form of a deleted source can create it again"() {
    await createShop(httpSink("app"));
    await visit(`edit-source?${SHOP}`);
    await field("Transform").fill("{ 'kept': body }");
    await deleteShop();
    await press("Review…");
    await see("The source was deleted elsewhere", toast);
    await press("Review…");
    await see("Enter the whole value", main.locator("[role=alert]"));
    await field("URL").fill(`${site.consumerUrl}app`);
    await press("Review…");
    await press("Create");
    await see("{ 'kept': body }", card("Settings of the sink app"));
  },

  async "the form outlasts a restart, but only for the same user and only in memory"() {
    const transform = "{ 'typed': body }";
    await visit(`edit-source?${SHOP}`);
    await field("Transform").fill(transform);
    await restart();
    await see("Your unsaved changes are kept in this tab.");
    await screenshot("reviews-sign-in");
    assert.doesNotMatch(await page.evaluate(() => JSON.stringify([sessionStorage, localStorage])), /typed/);
    await page.goto(site.signInLink());
    assert.equal(await field("Transform").inputValue(), transform);
    await restart();
    await signIn(ADMIN);
    await press("Review…");
    await press("Save");
    await see(transform, card("Settings of the sink app"));

    await page.goto(site.signInLink());
    await until("the session", () => page.evaluate((own) => sessionStorage.getItem("ankusa.token") !== own, ADMIN));
    await main.getByRole("link", { name: "Edit", exact: true }).press("Enter");
    await field("Transform").fill("{ 'private': body }");
    await restart();
    await signIn(OTHER);
    assert.equal(await field("Transform").inputValue(), transform);
  },

  async "an error ends when it is corrected, and the advice on the body limit can be followed"() {
    await visit("edit-source?tenant=acme");
    await field("Name").fill("shop");
    await main.locator("[name=provider]").selectOption("github");
    await field("Secret").fill(SECRET);
    await field("URL").fill(`${site.consumerUrl}app`);
    await press("Generate");
    await main.getByText("Other settings of the source").press("Enter");
    await main.locator("[name=other]").fill("{");
    await press("Review…");
    await see("Other settings of the source", toast);
    await main.locator("[name=other]").fill("");
    await press("Review…");
    await see("A source with this name exists.", main.locator("[role=alert]"));
    assert.equal(await toast.innerText(), "");
    await field("Name").fill("n".repeat(64));
    assert.equal(await main.locator("[role=alert]").count(), 0);
    await press("Review…");
    await see("set http.max_body_bytes to 25MiB", dialog);
    await press("Create");
    await see("Revision 1");
  },

  async "a long name leaves room for the paths of the other sources"() {
    await visit("sources");
    const path = rows.filter({ hasText: "acme/billing" }).locator("code");
    assert.equal(await path.evaluate((code) => code.getClientRects().length), 1);
    await screenshot("reviews-sources");
  },

  async "the signs of the balance have the colour of readable text"() {
    await visit("");
    /** @param {string} selector */
    const colorOf = (selector) =>
      card("Balance")
        .locator(selector)
        .first()
        .evaluate((element) => getComputedStyle(element).color);
    assert.equal(await colorOf(".sign"), await colorOf("small"));
    await idle();
    await screenshot("reviews-overview");
  },
};

runSteps("lists, reviews and forms of the web console", steps, session, () => stopTraffic().finally(site.stop));
