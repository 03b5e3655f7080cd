// The console does what was confirmed and says what happened, while hooks arrive and a second admin works.
// The steps share a node and run in order.

import assert from "node:assert/strict";
import { renameSync, rmSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { startBrowser } from "./browser.js";
import { SECRET, startSite, startTraffic, until } from "./site.js";
import { runSteps, userOf } from "./steps.js";

const [FIRST, SECOND] = ["token-of-the-first-admin", "token-of-the-second-admin"];
const FORM = "application/x-www-form-urlencoded";

const site = await startSite();
const { consumer, config } = site;
const second = { token: SECOND, role: "admin", tenants: ["acme", "beta"] };
Object.assign(config.admin, { token: FIRST, credentials: { second } });
Object.assign(config.sources.github, { dedupe: { header: "x-event-id" } });
Object.assign(config.sources, {
  noise: { tenant: "noise", verify: { type: "none" }, sinks: [{ type: "log" }] },
  store: { ...config.sources.billing, tenant: "beta" },
});
await site.reload();

const stopTraffic = startTraffic(() => site.post("noise/noise", ""));
const session = await startBrowser(site.admin);
const { page, screenshot } = session;

const { main, rows, card, see, seeRows, idle, press, dialog, toast, visit, field } = userOf(page);
const other = userOf(await session.newUser());

/** @type {(query: string) => Promise<number>} */
const deadLetters = async (query) => (await site.get(`dlq?${query}`)).items.length;
/** @type {(query: string, count: number) => Promise<void>} */
const untilDead = (query, count) => until(`${count} dead letters`, async () => (await deadLetters(query)) === count);
/** @type {(id: string, state: string) => Promise<void>} */
const untilState = (id, state) => until(state, async () => (await site.get(`hooks/${id}/history`)).state === state);
/** @type {(source: string, count: number, body?: string) => Promise<string[]>} */
const postMany = (source, count, body) =>
  Promise.all(Array.from({ length: count }, () => site.post(source, crypto.randomUUID(), body)));
/** @type {(sink: string, paused: boolean) => Promise<unknown>} */
const setPaused = (sink, paused) =>
  site.send(sink.replace(/(.*)\/(.*)\/(.*)/, "tenants/$1/sources/$2/sinks/$3"), { paused }, "PATCH");
/** @type {(token: string) => Promise<number>} */
const statusOf = async (token) =>
  (await fetch(`${site.admin}v1/access`, { headers: { authorization: `Bearer ${token}` } })).status;

/**
 * Sends a body to the source without an index, and returns the id of the hook.
 * @param {string} type
 * @param {string | Uint8Array<ArrayBuffer>} body
 * @returns {Promise<string>}
 */
async function postAs(type, body) {
  const options = { method: "POST", headers: { "content-type": type }, body };
  return (await (await fetch(`${site.ingest}webhooks/acme/billing`, options)).json()).id;
}

/** @param {string} text */
async function search(text) {
  await idle();
  await page.getByLabel("Find a hook").fill(text);
  await page.keyboard.press("Enter");
  await until("the search", () => decodeURIComponent(page.url().replaceAll("+", " ")).endsWith(`=${text}`));
  await see("Events", main.locator("h1"));
}

/**
 * Returns a switch that passes the matching requests of the page to a handler. The route stays when it is switched
 * off, because its removal would race with the requests in progress.
 * @param {RegExp} url
 * @param {(route: import("playwright-core").Route) => unknown} handler
 */
async function intercept(url, handler) {
  const fault = { isOn: true };
  await page.route(url, (route) => (fault.isOn ? handler(route) : route.fallback()));
  return fault;
}

const SHOP = "tenant=acme&source=shop";
/** @param {string} name */
const httpSink = (name) => ({ name, type: "http", url: `${site.consumerUrl}${name}`, allow_unsigned: true });
let link = "";

const steps = {
  async "a resend takes the hooks that its dialog counted, and a failed poll does not hide its job"() {
    link = site.signInLink();
    await page.goto(link);
    await other.tab.goto(`${site.admin}console/`);
    await other.signIn(SECOND);
    const body = `{"type":"charge.refunded"}`;
    await untilState(await site.post("payments", "evt_1", body), "delivered");
    await visit("events?event_type=charge.refunded");
    await press("Resend all matching…");
    await see("Resend 1 hook?", dialog);
    for (const id of await postMany("payments", 5, body)) await untilState(id, "delivered");
    const failure = await intercept(/v1\/replays\//, (route) => route.abort());
    await press("Resend");
    await see(/The job has started.*cannot be read/, toast);
    await screenshot("cases-job");
    failure.isOn = false;
    await see("Queued 1 hook for delivery.", toast);
    await seeRows(6);
  },

  async "a higher count is confirmed again"() {
    await untilState(await site.post("beta/store", ""), "delivered");
    await setPaused("beta/store/ledger", true);
    const waiting = await site.post("beta/store", "");
    await visit("events?tenant=beta");
    await press("Resend all matching…");
    await see("Resend 1 hook?", dialog);
    await setPaused("beta/store/ledger", false);
    await untilState(waiting, "delivered");
    await press("Resend");
    await see(/Resend 2 hooks\?Nothing was done yet/, dialog);
    await screenshot("cases-recount");
    await press("Cancel");
  },

  async "a purge keeps its tenant, and the dead letters that came while it asked"() {
    consumer.rejection = "unknown order";
    const [id] = await postMany("beta/store", 1);
    await postMany("acme/billing", 20);
    await untilDead("", 21);
    await setPaused("beta/store/ledger", true);
    await site.post("beta/store", "");
    await other.visit("dead-letters");
    await other.tab.getByLabel("Acting for").selectOption("beta");
    await other.seeRows(1);
    await other.tab.reload();
    await other.press("Purge all…");
    await other.see(/Purge 1 dead letter\?Filter: tenant beta\. Purged/, other.dialog);
    await screenshot("cases-purge", other.tab);
    await setPaused("beta/store/ledger", false);
    await site.post("beta/store", "");
    await untilDead("tenant=beta", 3);
    await other.press("Purge");
    await other.see("Purged 1 dead letter.", other.toast);
    await other.seeRows(2);
    assert.equal(await deadLetters("tenant=acme"), 20);
    await other.visit(`hook?as=acme&id=${id}`);
    await other.see("beta/store", other.card("Summary"));
    assert.match(other.tab.url(), /as=beta/);
    consumer.rejection = "";
  },

  async "full names are filters, and replayed dead letters leave the list"() {
    await visit("dead-letters?sink=not+a+name");
    await see("Invalid sink");
    for (const [name, value] of Object.entries({ Sink: "acme/billing/ledger", Source: "acme/billing" })) {
      await visit("dead-letters?tenant=beta");
      await field(name).fill(value);
      await press("Filter");
      await seeRows(20);
    }
    await screenshot("cases-dead-letters");
    await press("Replay acme/billing/ledger: HTTP 422");
    await press("Replay");
    await see("Queued 20 dead letters for delivery.", toast);
    await seeRows(0);
    await until("no causes", async () => !(await card("Causes").count()));
  },

  async "a replay of what another admin has replayed is not shown as a success"() {
    await visit("dead-letters?tenant=beta");
    await other.visit("dead-letters?as=beta");
    for (const user of [other, userOf(page)]) await user.tab.getByLabel("Select all").press("Space");
    await other.press("Replay selected");
    await other.seeRows(0);
    await press("Replay selected");
    await see("Nothing was queued", toast.locator(".warn"));
    await seeRows(0);
  },

  async "the headline follows the quarantine, and a release names its duplicates"() {
    await visit("quarantine");
    await press("Delete all…");
    await see("Nothing matches.", toast);
    // Slow counts are read rarely, unless the headline may have changed.
    const delay = await intercept(/v1\/report/, (route) => sleep(1000).then(() => route.continue()));
    await visit("?tenant=default&source=github");
    delay.isOn = false;
    const ids = [];
    for (const key of ["a", "a", "b"]) ids.push(await site.post("github", key));
    await page.waitForResponse(
      async (poll) => poll.url().endsWith("/status") && (await poll.json()).queue.quarantined === 3,
    );
    await page.waitForRequest("**/v1/status");
    assert.match(await card("Balance").locator("h2").innerText(), /3 in quarantine/);
    config.sources.github.verify.secret = SECRET;
    await site.reload();
    await site.post("github", "b");
    await visit("quarantine");
    await press("Release all…");
    await see("Release 3 hooks?", dialog);
    await site.post("github", "c", "{}", "a-forged-secret");
    await press("Release");
    await see("Queued 1 hook for delivery. Dropped 2 duplicates", toast);
    await seeRows(1);
    await screenshot("cases-release");
    await visit(`hook?id=${ids[2]}`);
    await see(/Quarantined.*Released as a duplicate/, card("Timeline"));
    await screenshot("cases-duplicate");
    await visit("events?source=github&outcome=released&state=delivered");
    await rows.locator("a").press("Enter");
    await see(/Quarantined.*Released.*Delivered to ci/, card("Timeline"));
  },

  async "a search finds text as a person sees it, and names the sources that it has left out"() {
    const escaped = String.raw`{"name":"Okafor M\u00fcller","url":"https:\/\/shop.example\/7","customer":"cus_77"}`;
    const json = await postAs("application/json", escaped);
    const form = await postAs(FORM, "email=a%40example.com&name=Andr%E9&charset=windows-1252");
    await postAs("application/octet-stream", Uint8Array.of(0xff, 0xfe, 0));
    await site.post("payments", "evt_77", `{"data":{"customer":"cus_77"}}`);
    let whileSearching = "";
    const probe = await intercept(/v1\/events.*text=/, async (route) => {
      whileSearching = await page.locator("main").innerText();
      await route.continue();
    });
    await search("müller");
    probe.isOn = false;
    assert.ok(whileSearching && !whileSearching.includes("No hook has this id"), whileSearching);
    const searches = { okafor: json, "a@example.com": form, Müller: json, "https://shop.example/7": json };
    for (const [text, id] of Object.entries(searches)) {
      await search(text);
      assert.deepEqual(await rows.locator("a").allTextContents(), [id]);
      assert.equal(await main.locator(".notice").count(), 0);
    }
    await search("cus_77");
    await see(/not searched.*acme\/billing/);
    await screenshot("cases-unindexed");
    await main.getByRole("link", { name: "Search the bodies" }).press("Enter");
    await seeRows(2);
    await press("Erase all matching…");
    await see(new RegExp(`Erase 2 hooks\\?.*evt_77.*${json}`), dialog);
    await screenshot("cases-erase");
    await press("Erase");
    await see("Erased 2 hooks.", toast.locator(".good"));
    await seeRows(0);
    await visit(`hook?id=${form}`);
    await see("name=André", card("Body"));
  },

  async "a body is shown in its character set, and a period includes its last second"() {
    await visit(`hook?id=${await postAs("text/plain; charset=ISO-8859-1", Uint8Array.of(0x4d, 0xfc))}`);
    assert.equal(await card("Body").locator("pre").textContent(), "Mü");
    const joined = "می\u200cخواهم 👩\u200d💻";
    const id = await postAs("text/plain", `${joined} a\u200db`);
    await visit(`hook?id=${id}`);
    assert.equal(await card("Body").locator("pre").textContent(), `${joined} a\\u{200d}b`);
    const shown = await card("Summary").locator("time").textContent();
    await visit(`events?source=billing&until=${shown}`);
    await see(id, rows);
  },

  async "a new source takes a test event, and says that no sink matched"() {
    await visit("edit-source");
    await field("Name").fill("n".repeat(65));
    await main.locator("[name=provider]").selectOption("github");
    await field("Secret").fill(SECRET);
    await field("URL").fill(`${site.consumerUrl}repos`);
    await press("Generate");
    await page.getByLabel("Event types").fill("push");
    await press("Review…");
    await see("1 to 64 letters", main.locator("[role=alert]"));
    await field("Name").fill("repos");
    await main.getByRole("link", { name: "Cancel" }).press("Enter");
    await see("Discard the changes?", dialog);
    await press("Cancel");
    assert.match(page.url(), /edit-source$/);
    await press("Review…");
    await press("Create");
    await press("Send test event…");
    await press("Send");
    await see("No sink matched", dialog.locator(".warn"));
    await screenshot("cases-test-event");
    await dialog.getByLabel("Event type").fill("push");
    await press("Send");
    await see("It goes to app.", dialog.locator(".good"));
    await until("the delivery", () => [...consumer.delivered].some((line) => line.startsWith("/repos ")));
    await dialog.getByLabel("Headers").fill("x-github-delivery: 1\nx-ankusa-hops: 99");
    await press("Send");
    await see("did not accept", dialog.locator(".bad"));
    await press("Close");
    site.run("send", "--source", "repos");
  },

  async "a stored list is shown in its field"() {
    const settings = { provider: "microsoft_bot", audience: ["first", "second"], sinks: [{ type: "log" }] };
    await site.send("tenants/acme/sources", { name: "wallet", ...settings });
    await visit("edit-source?tenant=acme&source=wallet");
    assert.equal(await main.locator("[name=audience]").inputValue(), "first, second");
    await main.locator("[name=audience]").fill("first, third");
    await press("Review…");
    await press("Save");
    await see("Revision 2");
    assert.deepEqual((await site.get("tenants/acme/sources/wallet")).definition.audience, ["first", "third"]);
  },

  async "a save does not overwrite the change of another admin"() {
    const sinks = [httpSink("app"), { ...httpSink("mail"), headers: { "x-key": "hidden" } }];
    await site.send("tenants/acme/sources", { name: "shop", provider: "github", secret: SECRET, sinks });
    await visit(`edit-source?${SHOP}`);
    await field("URL").first().fill(`${site.consumerUrl}moved`);
    await press("Review…");
    await see(`[REDACTED]${site.consumerUrl}moved`, dialog);
    await other.visit(`edit-source?${SHOP}`);
    await other.press("Add another secret");
    await other.field("Secret 2").fill("the-next-secret");
    await other.press("Review…");
    await other.press("Save");
    await other.see("Revision 2");
    await press("Save");
    await see("The source was changed elsewhere", toast);
    await site.post("acme/shop", "push_1", "{}", "the-next-secret");
    await main.getByRole("link", { name: "Cancel" }).press("Enter");
    await press("Discard");
  },

  async "the form shows a pause, ends it, and warns of the hooks of a renamed sink"() {
    await press("Pause acme/shop/app");
    await idle();
    await press("Pause acme/shop/mail");
    await idle();
    await postMany("acme/shop", 12);
    const { definition } = await site.get("tenants/acme/sources/shop");
    const draft = { ...definition, sinks: [{ ...definition.sinks[0], paused: false }] };
    const { warnings } = await site.send("tenants/acme/sources/shop/plan?keep_secrets=true", draft);
    assert.match(JSON.stringify(warnings), /the sink stays paused.*shop\/mail .* has 12 undelivered hooks/);
    await visit(`edit-source?${SHOP}`);
    const [app, mail] = [1, 2].map((at) => main.locator("fieldset").nth(at));
    assert.equal(await app.locator("[name=paused]").inputValue(), "true");
    await app.locator("[name=paused]").selectOption("false");
    await mail.getByLabel("Sink name").fill("post");
    await press("Review…");
    await until("two fields", async () => (await mail.getByText("Enter this value again").count()) === 2);
    await screenshot("cases-rename");
    await mail.locator("[name=url]").fill(`${site.consumerUrl}post`);
    await mail.locator("[name=headers]").fill("x-key: hidden");
    await press("Review…");
    await see(/sinks.app.pausedtruefalse.*The sink mail has 12 deliveries waiting/, dialog);
    await screenshot("cases-review");
    await press("Save");
    await see(/acme\/shop\/app httpactive/, rows);
    await see(/acme\/shop\/post httppaused/, rows);
  },

  async "a deletion counts the waiting hooks, and the audit log says what each action did"() {
    await other.visit(`source?${SHOP}`);
    await postMany("acme/shop", 2);
    await until("the deliveries", async () => (await site.get(`hooks?${SHOP}`)).items.length === 2);
    await press("Delete…");
    await see("The source has 2 deliveries waiting", dialog);
    await screenshot("cases-delete");
    await press("Delete");
    await see("Deleted the source acme/shop.", toast);
    await other.see("has been deleted");
    assert.equal(await other.main.locator("button").count(), 0);
    await visit("audit");
    await see(/source.delete.*Turned into dead letters: 2 deliveries/, rows);
    await see(/source.update.*second.*Changed: secret/, rows);
    await see(/dlq.purge.*Deleted: 1 dead letter/, rows);
    await see("test hook refused", rows.locator(".badge.bad"));
    await screenshot("cases-audit");
  },

  async "the backups are listed, and a failed run is not called fresh"() {
    await visit("backups");
    await press("Back up now");
    await until("two backups", async () => (await rows.count()) > 1);
    await screenshot("cases-backups");
    const store = `${site.dir}/backup`;
    renameSync(store, `${store}-moved`);
    writeFileSync(store, "");
    await press("Back up now");
    await see("failed", card("Primary store").locator("h2 + .badge"));
    await screenshot("cases-backup-failed");
    rmSync(store);
    renameSync(`${store}-moved`, store);
  },

  async "the header and the buttons follow a lowered role"() {
    await other.visit("dead-letters");
    await other.see("Purge all…");
    second.role = "viewer";
    await site.reload();
    await other.see("second (viewer)", other.tab.locator("header"));
    await other.see("Your access has changed", other.toast);
    assert.doesNotMatch(await other.main.innerText(), /Purge|Replay/);
  },

  async "a session survives a used link, opens in a new tab, and ends on the node"() {
    await visit("sources");
    await page.goto(link);
    await see("You are still signed in.", toast);
    assert.match(page.url(), /#\/sources$/);
    const tab = userOf(await session.newTab());
    await tab.tab.goto(`${site.admin}console/#/audit`);
    await tab.see("Audit log", tab.main.locator("h1"));
    const token = String(await page.evaluate(() => sessionStorage.getItem("ankusa.token")));
    assert.equal(await statusOf(token), 200);
    await tab.press("Sign out");
    await see("You have signed out in another tab.");
    await until("the end of the session", async () => (await statusOf(token)) === 401);
    await tab.tab.close();
  },

  async "a restart is given as the reason for a sign-in, and a trial without an archive says why it failed"() {
    await page.goto(site.signInLink());
    await see("Sources", main.locator("h1"));
    await stopTraffic();
    Reflect.deleteProperty(config, "archive");
    Object.assign(config.sources, { plain: { verify: { type: "none" }, sinks: [{ type: "log" }] } });
    await site.restart();
    await see("when the node restarts");
    await screenshot("cases-sign-in");
    await userOf(page).signIn(FIRST);
    await see("Sources", main.locator("h1"));
    for (const id of await postMany("plain", 2)) await untilState(id, "delivered");
    await visit("edit-source?tenant=default&source=plain");
    await press("Try on recent hooks");
    await see("It could not be tried, because none of the last 2 hooks has a stored body.");
    await screenshot("cases-trial");
    await assert.rejects(site.post("default/repos", "push_1", "{}", "another-secret"), /401/);
    await visit("");
    await see("ankusa source rotate-secret", card("Balance").locator("code"));
    const [{ problems }, { findings }] = [await site.get("status"), await site.get("report")];
    for (const raw of [/`/, /\d\d:\d\d(Z| UTC)/]) {
      assert.match(
        JSON.stringify([problems.map((/** @type {{ message: string }} */ own) => own.message), findings]),
        raw,
      );
      assert.doesNotMatch(String(await main.textContent()), raw);
    }
    await screenshot("cases-overview");
  },
};

runSteps("actions and messages of the web console", steps, session, () => stopTraffic().finally(site.stop));
