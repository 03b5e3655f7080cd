// One incident, handled in the console. The steps share a node and run in order.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { gzipSync } from "node:zlib";
import { startBrowser } from "./browser.js";
import { SECRET, startSite, until } from "./site.js";
import { runSteps, toolsFor } from "./steps.js";

const MARKUP = `<img src=x onerror=alert(1)></pre><script>alert(2)</script>`;
const BODY = `{"note":"${MARKUP}\u202e","amount":12345678901234567890}`;

const site = await startSite();
const session = await startBrowser(site.admin);
const { page, screenshot } = session;
const { main, rows, card, see, seeRows, idle, press, open, signIn, assertFits } = toolsFor(page);

/**
 * @param {string} name
 * @param {number} count
 */
const queueHas = (name, count) =>
  until(`${count} ${name}`, async () => (await site.get("status")).queue[name] === count);

/**
 * Searches for a hook and opens it.
 * @param {string} text
 */
async function find(text) {
  await page.keyboard.press("/");
  await page.keyboard.insertText(text);
  await page.keyboard.press("Enter");
  await see("Search", main.locator("h1"));
  await screenshot("search");
  await rows.locator("a").press("Enter");
  await see("Summary");
}

/**
 * Sets fields of the filter and applies it.
 * @param {Record<string, string>} values
 */
async function filter(values) {
  for (const [name, value] of Object.entries(values)) await main.locator(`[name=${name}]`).fill(value);
  const before = page.url();
  await press("Filter");
  await until("the new filter", () => page.url() !== before);
  await idle();
}

/**
 * @param {string} type
 * @param {string} customer
 */
const charge = (type, customer) => JSON.stringify({ type, data: { customer, amount: 4200 } });

let [hostile, binary, refund] = ["", "", ""];
const dialog = page.locator("dialog");
const toast = page.locator("#toast");

const steps = {
  async "the overview updates by itself"() {
    await page.goto(`${site.admin}console/`);
    await see("up", card("Intake log"));
    site.consumer.rejection = MARKUP;
    await Promise.all(Array.from({ length: 25 }, (_, n) => site.post("payments", `evt_${n}`)));
    await queueHas("dead", 50);
    binary = await site.post("payments", "evt_binary", Uint8Array.of(0xff, 0, 0x41));
    hostile = await site.post("payments", MARKUP, BODY);
    await Promise.all(["a", "b"].map((key) => site.post("github", key, `"${key}"`)));
    await queueHas("dead", 54);
    await see("Not delivered: 54 dead, 2 in quarantine.", card("Balance"));
    await see(/Accepted \d/, card("Hooks per second"));
    await screenshot("overview");
  },

  async "problems link to their pages, and the charts survive a reload"() {
    await page.reload();
    await see(/payments\/app.*27 dead letters/, card("Problems"));
    assert.match(String(await card("Hooks per second").locator("path.accent").getAttribute("d")), /^M/);
    assert.doesNotMatch(await card("Problems").innerText(), /ankusa /);
    // The rejections are the sink's first problem, and its dead letters the second.
    await see("View source", main.locator('[data-subject="payments/app"] > a'));
    await main.locator('[data-subject="payments/app"] summary').press("Enter");
    await main.locator('[data-subject="payments/app"]').getByRole("link", { name: "Review" }).press("Enter");
    await see("Dead letters", main.locator("h1"));
    await seeRows(27);
    await filter({ source: "payment" });
    await see("Did you mean the source payments?");
    await filter({ source: "payments", until: "1d" });
    await see("No dead letters match");
  },

  async "a search finds the hook, and its content stays text"() {
    await find(MARKUP);
    for (const title of ["Summary", "Timeline", "Headers", "Body"]) await see(MARKUP, card(title));
    await see("HTTP 422", card("Deliveries"));
    assert.equal(
      await card("Body").locator("pre").textContent(),
      `{\n  "note": "${MARKUP}\\u{202e}",\n  "amount": 12345678901234567890\n}`,
    );
    assert.equal(await main.locator("img, script").count(), 0);
    await screenshot("hook");
    const [download] = await Promise.all([page.waitForEvent("download"), press("Download")]);
    assert.equal(readFileSync(await download.path(), "utf8"), BODY);
    await find(binary);
    await see("ff 00 41", card("Body"));
  },

  async "a page of another site cannot purge"() {
    const other = await page.context().newPage();
    await other.goto(site.consumerUrl.href);
    const url = `${site.admin}v1/dlq/purge`;
    await other.setContent(`<form method="post" action="${url}" enctype="text/plain"><button>Send</button></form>`);
    const [response] = await Promise.all([other.waitForResponse(url), other.locator("button").press("Enter")]);
    assert.equal(response.status(), 403);
    await other.close();
  },

  async "dead letters are paged, and a replay takes only the selected row"() {
    await open("d", "Dead letters");
    await seeRows(50);
    await press("Replay payments/app: HTTP 422");
    await see(/Replay 27 dead letters\?.*sink app, status 422/, dialog);
    await press("Cancel");
    await press("Next");
    await seeRows(4);
    await press("Previous");
    await seeRows(50);
    await rows.filter({ hasText: hostile }).filter({ hasText: "payments/app" }).locator("input").press("Space");
    await screenshot("dead-letters");
    site.consumer.rejection = "";
    await press("Replay selected");
    await idle();
    await until("the delivery", () => site.consumer.delivered.size);
    await queueHas("dead", 53);
    assert.deepEqual([...site.consumer.delivered], [`/app ${hostile}`]);
  },

  async "bulk actions follow the filter and ask first"() {
    await main.locator("[name=sink]").fill("ledger");
    await press("Filter");
    await seeRows(27);
    for (const action of ["Purge all matching…", "Replay all matching…"]) {
      await press(action);
      await see("matches 2 tenants (acme, default)", toast);
      await press("Dismiss");
    }
    await main.locator("[name=source]").fill("payments");
    await press("Filter");
    await until("the new filter", () => page.url().includes("source=payments"));
    await idle();
    await press("Purge all matching…");
    await see(/Purge 27 dead letters\?.*tenant default, source payments/, dialog);
    await screenshot("purge");
    await page.keyboard.press("Enter");
    await idle();
    await queueHas("dead", 53);
    await rows.filter({ hasText: binary }).locator("input").press("Space");
    await press("Purge selected…");
    await press("Purge");
    await seeRows(26);
    await press("Replay all matching…");
    await press("Replay");
    await until("the deliveries", () => site.consumer.delivered.size === 27);
    await queueHas("dead", 26);
  },

  async "quarantined hooks are deleted, or released once the secret is right"() {
    await open("q", "Quarantine");
    await page.getByLabel("Select all").press("ArrowDown");
    await page.keyboard.press("Space");
    await screenshot("quarantine");
    await press("Delete selected…");
    await press("Delete");
    await seeRows(1);
    const id = await rows.locator("a").textContent();
    site.config.sources.github.verify.secret = SECRET;
    await site.reload();
    await page.getByLabel("Select all").press("Space");
    await press("Release selected");
    await until("the delivery", () => site.consumer.delivered.has(`/ci ${id}`));
  },

  async "a paused sink holds its hooks until it is resumed"() {
    await open("k", "Sinks");
    await press("Pause payments/app");
    await see("paused", rows);
    assert.equal(await page.locator(":focus").textContent(), "Resume");
    await screenshot("sinks");
    const id = await site.post("payments", "evt_held");
    await open("w", "Waiting");
    await see("paused sink", rows.filter({ hasText: id }));
    await screenshot("waiting");
    await open("s", "Sources");
    await screenshot("sources");
    await rows.getByText("payments", { exact: true }).press("Enter");
    await press("Resume payments/app");
    await until("the delivery", () => site.consumer.delivered.has(`/app ${id}`));
  },

  async "waiting deliveries are cancelled, and replayed"() {
    site.run("sink", "pause", "--source", "payments", "--sink", "app");
    const ids = [];
    for (const n of [1, 2, 3]) ids.push(await site.post("payments", `evt_cancelled_${n}`));
    await queueHas("waiting", 3);
    /** @type {(label: string, left: number) => Promise<void>} */
    const cancel = async (label, left) => {
      await press(label);
      await see(/Stop 1 delivery\?.*dead letters/, page.locator("dialog"));
      await press("Stop");
      await queueHas("waiting", left);
      await idle();
    };
    await page.goto(`${site.admin}console/#/hook?id=${ids[0]}`);
    await cancel("Cancel deliveries…", 2);
    await see("cancelled", card("Deliveries"));
    await page.goto(`${site.admin}console/#/waiting?source=payments`);
    await rows.filter({ hasText: ids[1] }).getByRole("checkbox").press("Space");
    await cancel("Cancel selected…", 1);
    await cancel("Cancel all matching…", 0);
    site.run("sink", "resume", "--source", "payments", "--sink", "app");
    await site.send("replays", { kind: "dlq", reason: "cancelled" });
    for (const id of ids) await until("the replay", () => site.consumer.delivered.has(`/app ${id}`));
  },

  async "the list of sources shows hooks for an unknown path"() {
    await assert.rejects(site.post("paymnts", "evt_misdirected"), /404/);
    await open("o", "Overview");
    await open("s", "Sources");
    await see("/webhooks/paymnts", card("Hooks that got 404"));
  },

  async "events are filtered by type and body, and resent after a count"() {
    refund = await site.post("payments", "evt_refund", charge("charge.refunded", "cus_42"));
    await site.post("payments", "evt_other_refund", charge("charge.refunded", "cus_7"));
    const last = await site.post("payments", "evt_charge", charge("charge.succeeded", "cus_42"));
    await until("the deliveries", async () => (await site.get(`hooks/${last}/history`)).state === "delivered");
    await queueHas("waiting", 0);
    await open("e", "Events");
    await see(/Refused request.*paymnts.*unknown source/, rows);
    assert.equal(await main.locator("#suggestions-event_type option[value='charge.refunded']").count(), 1);
    await screenshot("events");
    await filter({ event_type: "charge.refunded", since: "1h" });
    await seeRows(2);
    await filter({ where: "body.data.customer ==" });
    await see("Invalid where");
    await filter({ where: "body.data.customer == 'cus_42'" });
    await page.reload();
    await seeRows(1);
    await see("evt_refund", rows);
    const before = site.consumer.requests;
    await press("Resend all matching…");
    await see(/Resend 1 hook\?.*event type charge.refunded/, dialog);
    await press("Resend");
    await until("one delivery to each sink", () => site.consumer.requests === before + 2);
  },

  async "a hook shows its timeline and what each sink would receive, and is resent"() {
    Object.assign(site.config.sources.payments.sinks[1], { transform: "{ 'amount': body.data.amount }" });
    await site.reload();
    await idle();
    await rows.locator("a").press("Enter");
    await see("cus_42", card("Body"));
    const preview = card("What each sink would receive now").locator("details").filter({ hasText: "ledger" });
    await preview.locator("summary").press("Enter");
    assert.equal(await preview.locator("pre").innerText(), `{\n  "amount": 4200\n}`);
    await press("Resend…");
    await press("Resend");
    const steps = card("Timeline").locator("li").filter({ hasText: "Delivered to app: HTTP 200" });
    await until("three deliveries", async () => (await steps.count()) === 3);
    await screenshot("hook-delivered");
    Reflect.deleteProperty(site.config.sources.payments.sinks[1], "transform");
    await site.reload();
  },

  async "live mode shows a new hook, whose gzip body is decoded, until it is erased"() {
    await open("e", "Events");
    await press("Live");
    await page.locator("[aria-pressed=true]").waitFor();
    const id = await site.post("payments", "evt_gzip", Uint8Array.from(gzipSync(charge("charge.disputed", "cus_9"))));
    await rows.filter({ hasText: "delivered" }).getByText("charge.disputed").press("Enter");
    await see(/decoded from gzip.*"customer": "cus_9"/s, card("Body"));
    await press("Erase…");
    await press("Erase");
    await see("This hook was erased.");
    assert.doesNotMatch(await main.innerText(), /cus_9|evt_gzip/);
    assert.equal((await site.get(`hooks/${id}/history`)).state, "erased");
  },

  async "the hooks of a filter are resent to one sink, and erased"() {
    const id = await site.post("payments", "evt_late", charge("charge.expired", "cus_7"));
    await until("the delivery", async () => (await site.get(`hooks/${id}/history`)).state === "delivered");
    await open("e", "Events");
    await filter({ event_type: "charge.expired", tenant: "default" });
    await seeRows(1);
    await press("Resend all matching…");
    await page.getByLabel("Only to this sink").fill("ledger");
    await press("Resend");
    await see(/Resend 1 hook\?.*sink ledger/s, dialog);
    await press("Resend");
    await until("a job for that sink", async () =>
      JSON.stringify(await site.get("replays")).includes('"sink":"ledger"'),
    );
    await see("Queued 1 hook for delivery.", toast);
    await press("Erase all matching…");
    await see("Erase 1 hook?", dialog);
    await press("Erase");
    await see("No events match this filter.");
    assert.equal((await site.get(`hooks/${id}/history`)).state, "erased");
  },

  async "a source is created from a preset, edited without its secret, and deleted"() {
    await open("s", "Sources");
    await see("acme/billing", rows);
    await main.getByRole("link", { name: "New source" }).press("Enter");
    await main.locator("[name=provider]").selectOption("github");
    const presets = await main.locator("[name=provider]").locator("option").count();
    assert.equal(presets, (await site.get("providers")).items.length + 1);
    const fields = { Tenant: "acme", Name: "repos", Secret: SECRET, URL: "ftp://127.0.0.1/" };
    for (const [label, value] of Object.entries(fields)) await page.getByLabel(label, { exact: true }).fill(value);
    await press("Generate");
    assert.match(await page.getByLabel("Signing secret", { exact: true }).inputValue(), /^whsec_.{43}=$/);
    await press("Review…");
    await see("http", main.locator("div:has(> label [name=url][aria-invalid]) > [role=alert]"));
    await page.getByLabel("URL", { exact: true }).fill(`${site.consumerUrl}private-path`);
    await press("Review…");
    await see("Create source acme/repos?", dialog);
    assert.doesNotMatch(await dialog.innerText(), new RegExp(SECRET));
    await press("Create");
    await see("acme/repos", main.locator("h1"));
    await site.post("acme/repos", "push_1");
    await site.post("acme/repos", "issues_1");
    await assert.rejects(site.post("acme/repos", "push_forged", "{}", "another-secret"), /401/);
    await see("1 no match", card("Addresses"));
    await screenshot("source");

    await main.getByRole("link", { name: "Edit" }).press("Enter");
    await page.getByLabel("Secret", { exact: true }).press("End");
    await page.keyboard.type(SECRET);
    assert.equal(await page.getByLabel("Secret", { exact: true }).inputValue(), SECRET);
    await page.reload();
    await page.getByLabel("Event types").fill("push");
    await press("Try on recent hooks");
    await see("1 of the last 2 hooks match.");
    await screenshot("edit-source");
    await press("Review…");
    await see("sinks.app.events", dialog);
    assert.equal(await dialog.locator("tbody tr").count(), 1);
    await screenshot("review");
    await press("Save");
    await see("Revision 2");
    const id = await site.post("acme/repos", "push_2");
    await until("the delivery", () => site.consumer.delivered.has(`/private-path ${id}`));
    await press("Show URLs");
    await see(`${site.consumerUrl}private-path`, dialog);
    await press("Close");

    const save = async (/** @type {number} */ revision) => {
      await press("Review…");
      await press("Save");
      await see(`Revision ${revision}`);
    };
    await main.getByRole("link", { name: "Edit" }).press("Enter");
    await press("Add another secret");
    await page.getByLabel("Secret 2", { exact: true }).fill("the-next-secret");
    await save(3);
    await site.post("acme/repos", "push_old");
    await site.post("acme/repos", "push_new", "{}", "the-next-secret");
    await main.getByRole("link", { name: "Edit" }).press("Enter");
    await press("Remove secret 1");
    await save(4);
    await site.post("acme/repos", "push_newer", "{}", "the-next-secret");
    await assert.rejects(site.post("acme/repos", "push_revoked"), /401/);
    await queueHas("waiting", 0);
    await press("Delete…");
    await press("Delete");
    await see("Sources", main.locator("h1"));
    await assert.rejects(site.post("acme/repos", "push_3"), /404/);
  },

  async "all quarantined hooks are deleted after a count"() {
    await Promise.all(["c", "d"].map((key) => site.post("github", key, `"${key}"`, "another-secret")));
    await open("q", "Quarantine");
    await press("Delete all…");
    await see("Delete 2 hooks?", dialog);
    await press("Delete");
    await queueHas("quarantined", 0);
  },

  async "a failing sink comes first, and its outage stays in the charts"() {
    Object.assign(site.consumer, { rejection: "down", status: 500 });
    const id = await site.post("github", "push_outage", `"outage"`);
    await open("o", "Overview");
    await see("github/ci", card("Sinks").locator("tbody tr").first());
    await rows.getByRole("link", { name: "github/ci" }).press("Enter");
    await see("View source");
    await see(/: 1 waiting/, card("Backlog"));
    await see(/\d s delay/, card("Longest delay"));
    await page.goto(`${site.admin}console/#/hook?id=${id}`);
    await see("Whole sink");
    await screenshot("hook-waiting");
    await press("Retry now github/ci");
    await idle();
    await page.goBack();
    await see("View source");
    site.consumer.rejection = "";
    await press("Retry now github/ci");
    await queueHas("waiting", 0);
    await page.reload();
    await see(/\d failed/, card("Attempts"));
  },

  async "every page fits a narrow screen, and ? lists the shortcuts"() {
    await idle();
    await page.keyboard.press("?");
    await see("g eEvents", dialog);
    await page.keyboard.press("Escape");
    const wide = page.viewportSize();
    await page.setViewportSize({ width: 390, height: 844 });
    const others = [`hook?id=${refund}`, "source?tenant=default&source=payments", "edit-source"];
    const menu = await page.locator("nav a").evaluateAll((links) => links.map((link) => link.getAttribute("href")));
    for (const hash of [...menu, ...others.map((other) => `#/${other}`)]) {
      await page.evaluate((target) => {
        location.hash = String(target);
        return new Promise((shown) => addEventListener("hashchange", () => shown(null), { once: true }));
      }, hash);
      await main.locator("h1").waitFor();
      await assertFits();
      await screenshot(`narrow-${/\w[\w-]*/.exec(String(hash)) ?? "overview"}`);
    }
    if (wide) await page.setViewportSize(wide);
  },

  async "backups, jobs, activity and the audit log show what was done"() {
    await open("b", "Backups");
    await press("Back up now");
    await see("Number ", card("Primary store"));
    await screenshot("backups");
    for (const [key, title, text] of [
      ["r", "Replays", "1 selected hook"],
      ["a", "Activity", "HTTP 200"],
      ["l", "Audit log", "backup.start"],
    ]) {
      await open(key, title);
      await see(text, rows);
      await screenshot(title.split(" ")[0].toLowerCase());
    }
  },

  async "the overview says when the node was down"() {
    await open("o", "Overview");
    await site.restart();
    await see(/Down for .*hooks-1 was stopped/, card("Balance"));
    await screenshot("downtime");
    await open("l", "Audit log");
  },

  async "the read-only token views, and the admin token acts"() {
    Object.assign(site.config.admin, { token: "full-access-token", read_token: "read-access-token" });
    await site.reload();
    await page.reload();
    await signIn("wrong");
    await see("did not accept", toast);
    await screenshot("sign-in");
    await signIn("read-access-token");
    await see("Audit log");
    await find(binary);
    await see("purged", card("Deliveries"));
    await see("require admin.token");
    assert.equal(await main.locator("button").count(), 0);
    await find(refund);
    await see("Delivered to app", card("Timeline"));
    assert.doesNotMatch(await main.innerText(), /cus_42/);
    await open("e", "Events");
    assert.equal(await main.locator("[name=where], tbody input").count(), 0);
    await find(binary);
    await press("Sign out");
    await signIn("full-access-token");
    await press("Replay");
    await until("the delivery", () => site.consumer.delivered.has(`/app ${binary}`));
  },

  async "an operator of two tenants sees one at a time, and no page or action of the node"() {
    const support = { token: "token-of-the-support-team", role: "operator", tenants: ["default", "empty"] };
    Object.assign(site.config.admin, { credentials: { support } });
    await site.reload();
    await press("Sign out");
    await signIn(support.token);
    await see("support (operator)", page.locator("header"));
    for (const [key, title] of Object.entries({
      o: "Overview",
      s: "Sources",
      d: "Dead letters",
      q: "Quarantine",
      r: "Replays",
      e: "Events",
    })) {
      await open(key, title);
      assert.doesNotMatch(
        await page.locator("body").innerText(),
        /Backups|Local disk|Purge |Delete |Erase|New source|request failed/,
      );
      await screenshot(`tenant-${key}`);
    }
    await see("delivered", rows);
    await page.getByLabel("Acting for").selectOption("empty");
    await see("No hooks have arrived yet.");
  },

  async "the theme can be chosen, and a stopped node is reported"() {
    await open("o", "Overview");
    await site.stop();
    const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    const light = await background();
    await page.locator("#theme").selectOption("dark");
    assert.notEqual(await background(), light);
    await see("does not respond", page.locator("#connection"));
  },
};

runSteps("web console", steps, session, site.stop);
