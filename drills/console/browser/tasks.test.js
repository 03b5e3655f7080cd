// Routine tasks on a fleet: those of its admin, and those of a tenant's admin on a phone. The steps run in order.

import assert from "node:assert/strict";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { resolve } from "node:path";
import { startBrowser } from "./browser.js";
import { SECRET, startFleet, startSite, until } from "./site.js";
import { runSteps, toolsFor } from "./steps.js";

const [ADMIN, TENANT] = ["token-of-the-fleet-admin", "token-of-the-acme-admin"];
const VIEWER = "token-of-the-support-viewer";

const { one, two, stop } = await startFleet();
for (const node of [one, two]) {
  const credentials = { acme: { token: TENANT, role: "admin", tenants: ["acme"] } };
  Object.assign(node.config.admin, { token: ADMIN, credentials });
  await node.reload();
}
const session = await startBrowser(one.admin);
const { page, screenshot } = session;
await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
const { main, rows, card, see, seeRows, idle, press, open, signIn, addSink, assertFits } = toolsFor(page);
const signInLink = one.signInLink();
const dialog = page.locator("dialog");
const lastSink = main.locator("fieldset").last();

/** @param {string} name */
const follow = (name) => main.getByRole("link", { name, exact: true }).press("Enter");
/** @param {string} customer */
const charge = (customer) => JSON.stringify({ type: "charge.succeeded", data: { customer } });

/** @param {string} name */
async function copied(name) {
  await press(`Copy the ${name}`);
  await see(`Copied the ${name}.`, page.locator("#toast"));
  return page.evaluate(() => navigator.clipboard.readText());
}

const steps = {
  async "the first screen says whether everything arrived"() {
    await one.post("payments", "evt_1", charge("cus_1"));
    await two.post("payments", "evt_2", charge("cus_2"));
    await page.goto(signInLink);
    await see(/Every accepted hook was delivered\..*Accepted2.*Deliveries4=Delivered4/, card("Balance"));
    for (const node of [one, two]) {
      node.consumer.rejection = "unknown order";
      await node.post("billing", "evt_3");
    }
    await see("Not delivered: 2 dead.", card("Balance"));
    one.consumer.rejection = two.consumer.rejection = "";
    await see("2 dead letters.", main.locator('[data-subject="acme/billing/ledger"]'));
    assert.equal(await main.locator('[data-subject="acme/billing/ledger"]').count(), 1);
    await see(/acme\/billing\/ledger httpactive002HTTP 422/, rows);
    assert.equal(await card("Sinks").locator("tbody tr").count(), 4);
  },

  async "an error of a source leaves the nodes healthy, and is acknowledged"() {
    await Promise.all(Array.from({ length: 20 }, (_, n) => two.post("github", `push_${n}`, `${n}`)));
    const problem = main.locator('[data-subject="github"]');
    await see("github error", problem);
    assert.doesNotMatch(await page.locator("body").innerText(), /unhealthy/);
    await see("error", page.locator("#node .badge.bad"));
    await screenshot("tasks-overview");
    await problem.locator("summary").press("Enter");
    // The console has controls for the other steps.
    const commands = (await problem.innerText()).match(/ankusa .*/g);
    assert.deepEqual(commands, ["ankusa source rotate-secret --tenant default --source github"]);
    await screenshot("tasks-problem");
    await press("Acknowledge for 4 hours");
    await see("Acknowledged until", problem);
    await see("warning", page.locator("#node .badge.warn"));
  },

  async "a gap is settled, and stays listed"() {
    await assert.rejects(one.post("paymnets", "evt_9"), /404/);
    await see("Settle gaps", card("Balance"));
    await press("Settle gaps");
    await see("Source paymnets may have missed events", dialog);
    await screenshot("tasks-settle");
    await dialog.getByRole("button", { name: "Settle", exact: true }).press("Enter");
    await see("Settled the gaps of 1 source.", page.locator("#toast"));
    await idle();
    assert.match(String(await card("Balance").textContent()), /Settled: Source paymnets/);
  },

  async "a button reloads another node"() {
    // Each node has its own consumer, so their files differ.
    await card("Problems").locator(".more > summary").press("Enter");
    await press("Reload hooks-2");
    await see("Reloaded the configuration.", page.locator("#toast"));
    assert.match(JSON.stringify(await two.get("audit")), /config.reload/);
  },

  async "a bar of each period lists its events"() {
    for (const [period, bar] of Object.entries({ Day: "1 h", Week: "6 h", Month: "1 d" })) {
      await page.getByLabel("Counts of").selectOption("acme/billing/ledger");
      await see("Deliveries2=", card("Balance"));
      await follow(period);
      await see(`per ${bar}`, card("Deliveries"));
      await idle();
      // The two hooks can be in adjacent bars.
      const last = card("Deliveries").locator("g").last();
      const [, count] = /: (\d) dead$/.exec(String(await last.textContent())) ?? [];
      await last.locator("a.bad").click();
      await see("Events", main.locator("h1"));
      await seeRows(Number(count));
      await open("o", "Overview");
    }
  },

  async "the minutes of a sink add up both nodes"() {
    await page.goto(`${one.admin}console/#/?period=hour&tenant=acme&source=billing&sink=ledger`);
    await see("per 1 min", card("Requests"));
    assert.match(String(await card("Attempts").textContent()), /: 2 failed|: 1 failed.*: 1 failed/);
    assert.doesNotMatch(String(await card("Attempts").textContent()), /delivered/);
  },

  async "a transform is tried on a source of the file"() {
    await follow("View source");
    await follow("Try a transform");
    await page.getByLabel("Transform").fill("{ 'wrapped': body }");
    await press("Try on recent hooks");
    await see(/2 of the last 2 hooks match.*"wrapped": \{\}/s);
    await screenshot("tasks-trial");
  },

  async "the search box finds an indexed value"() {
    await page.getByLabel("Find a hook").fill("cus_2");
    await page.keyboard.press("Enter");
    await see("Events", main.locator("h1"));
    await seeRows(1);
    await see("evt_2", rows);
  },

  async "a text is found in the bodies, and hooks are previewed beside the list"() {
    await page.getByLabel("Find a hook").fill("cus_");
    await page.keyboard.press("Enter");
    await see("Events", main.locator("h1"));
    await seeRows(2);
    await rows.first().locator("time").click();
    await see(/cus_2.*Delivered to app/s, card("Preview"));
    await page.keyboard.press("ArrowDown");
    await see("cus_1", card("Preview"));
    await assertFits();
    await screenshot("tasks-preview");
    await page.keyboard.press("Escape");
    assert(await card("Preview").isHidden());
    await press("More filters");
    assert(await page.getByLabel("Batch").isVisible());
  },

  async "more hooks are erased than one request takes"() {
    await Promise.all(Array.from({ length: 101 }, (_, n) => one.post("payments", `evt_many_${n}`, charge("gone"))));
    await page.goto(`${one.admin}console/#/events?field=customer%3Dgone`);
    await seeRows(50);
    await press("Erase all matching…");
    await see("Erase 101 hooks?", dialog);
    await press("Erase");
    await see("No events match this filter.");
  },

  async "an erasure or a resend by outcome says that a lost host took outcomes with it"() {
    const root = resolve(mkdtempSync("target/console/archive-"));
    const archive = { roll_ms: 200, store: { type: "local", root } };
    const lost = await startSite({ archive });
    await lost.post("payments", "evt_lost");
    const files = () => readdirSync(root, { recursive: true }).map(String);
    await until("the archive", () => files().some((name) => /^date=.*zst$/.test(name)));
    await lost.stop();
    const replacement = await startSite({ archive });
    const other = await startBrowser(replacement.admin);
    try {
      const tools = toolsFor(other.page);
      const toast = other.page.locator("#toast");
      await other.page.goto(`${replacement.admin}console/#/events?state=delivered`);
      await tools.see("No events match this filter.");
      await tools.press("Erase all matching…");
      await tools.see("no recorded outcome", toast);
      await tools.press("Resend all matching…");
      await tools.press("Resend");
      await tools.see("Some hooks could not be examined", toast);
    } finally {
      await other.browser.close();
      await replacement.stop();
      rmSync(root, { recursive: true });
    }
  },

  async "the day and the week show a past outage after a restart, and a viewer searches no bodies"() {
    const site = await startSite({ wal: { segment_bytes: "16MiB" }, intake: undefined, backup: undefined });
    const other = await startBrowser(site.admin);
    const tools = toolsFor(other.page);
    try {
      Object.assign(site.consumer, { rejection: "down", status: 500 });
      await site.post("billing", "evt_night", charge("cus_night"));
      await until("a retry", () => site.consumer.requests > 1);
      site.consumer.rejection = "";
      await until("the delivery", async () => (await site.get("status")).queue.waiting === 0);
      await site.restart();
      Object.assign(site.config.admin, { token: ADMIN, credentials: { support: { token: VIEWER, role: "viewer" } } });
      await site.reload();
      await other.page.goto(`${site.admin}console/`);
      await tools.signIn(VIEWER);
      for (const [period, bar] of Object.entries({ Week: "6 h", Day: "1 h" })) {
        await tools.main.getByRole("link", { name: period, exact: true }).press("Enter");
        await tools.see(`per ${bar}`, tools.card("Failed attempts"));
        const bars = String(await tools.card("Failed attempts").textContent()).matchAll(/: (\d+) failed/g);
        assert.equal(
          [...bars].reduce((sum, [, count]) => sum + Number(count), 0),
          site.consumer.requests - 1,
        );
      }
      await other.screenshot("past-outage");
      await other.page.getByLabel("Find a hook").fill("cus_night");
      await other.page.keyboard.press("Enter");
      await tools.see(/cannot search the bodies.*No hook has this id/s);
      assert.deepEqual(other.violations, []);
    } finally {
      await Promise.all([other.browser.close(), site.stop()]);
    }
  },

  async "a used link signs nobody in, and a tenant sees only its own counts"() {
    await open("o", "Overview");
    await press("Sign out");
    await idle();
    await page.goto(signInLink);
    await see("This link was used");
    assert.equal(page.url(), `${one.admin}console/#/`);
    await page.setViewportSize({ width: 390, height: 844 });
    await signIn(TENANT);
    await see(/Not delivered: 2 dead\..*Accepted2/, card("Balance"));
    assert.doesNotMatch(String(await main.textContent()), /payments|github/);
    assert.doesNotMatch(String(await card("Attempts").textContent()), /delivered/);
    await assertFits();
    await screenshot("phone-overview");
  },

  async "a tenant creates a source with a pull sink, and copies both URLs"() {
    await assert.rejects(one.post("acme/typo", "evt_typo"), /404/);
    await open("s", "Sources");
    await see("/webhooks/acme/typo", card("Hooks that got 404"));
    await follow("New source");
    await main.locator("[name=provider]").selectOption("github");
    await page.getByLabel("Name", { exact: true }).fill("repos");
    await page.getByLabel("Secret", { exact: true }).fill(SECRET);
    await press("Remove sink");
    await addSink("pull");
    await press("Generate");
    await lastSink.getByText("More settings").press("Enter");
    await page.getByLabel("Visibility timeout").fill("2m");
    await assertFits();
    await screenshot("phone-edit");
    await press("Review…");
    await see(/acme\/repos.*sinks.pull.visibility_timeout_ms2m/, dialog);
    await press("Create");
    assert.equal(await copied("source URL"), `${one.ingest}webhooks/acme/repos`);
    Object.assign(one.config.http, { public_url: "https://hooks.example.com/" });
    await one.reload();
    await see("https://hooks.example.com/webhooks/acme/repos", card("Addresses"));
    // Over plain HTTP, a page has no clipboard API.
    await page.evaluate(() => void Object.defineProperty(window, "isSecureContext", { value: false }));
    assert.equal(await copied("queue URL of pull"), `${one.pull}acme/repos/pull`);
    await press("Dismiss");
    await assertFits();
    await screenshot("phone-source");
  },

  async "a tenant sends a test event"() {
    await press("Send test event…");
    await dialog.getByLabel("Event type").fill("push");
    await dialog.getByLabel("Body").fill(`{"ref":"größe"}`);
    await press("Send");
    await see("responded with HTTP 20", dialog);
    await assertFits();
    await screenshot("phone-test-event");
    await dialog.getByRole("link", { name: "View the hook" }).press("Enter");
    await see("größe", card("Body"));
    await see("push", main.locator("h1"));
  },

  async "a filter and a transform are tried on the hooks of both nodes while they are typed"() {
    await two.post("acme/repos", "push_1", `{"ref":"main"}`);
    await follow("acme/repos");
    await follow("Edit");
    await addSink("http");
    await lastSink.getByRole("button", { name: "Try on recent hooks" }).press("Enter");
    await see("2 of the last 2 hooks match.");
    await lastSink.getByLabel("Condition").fill("body.ref ==");
    await see("Invalid when", lastSink);
    await lastSink.getByLabel("Condition").fill("body.ref == 'main'");
    await lastSink.getByLabel("Transform").fill("{ 'branch': body.ref }");
    await see(/1 of the last 2 hooks match.*"branch": "main".*skipped/s, lastSink);
    await assertFits();
    await screenshot("phone-trial");
    assert.equal((await one.get("tenants/acme/sources/repos")).revision, 1);
  },

  async "every sink type has a form, and saving keeps the values that were not changed"() {
    // The sinks are paused, so any address of the test will do.
    const broker = one.consumerUrl.host;
    Object.assign(one.config.egress, { brokers: [broker] });
    await one.reload();
    const url = one.consumerUrl.href;
    const oauth = { "auth.type": "oauth2", "auth.token_url": url, "auth.client_id": "a", "auth.client_secret": SECRET };
    const sinks = {
      http: {
        url,
        allow_unsigned: "true",
        concurrency: "auto",
        path_from: "body.ref",
        headers: "x-key: a:b",
        ...oauth,
      },
      log: {},
      kafka: { brokers: broker, topic: "hooks" },
      jetstream: { servers: broker, subject: "hooks" },
      postgres: { url: `postgres://app@${broker}/app` },
      sqs: { queue_url: `${url}1/hooks`, region: "local", access_key_id: "id", secret_access_key: SECRET },
      rabbitmq: { url: `amqp://app:app@${broker}`, routing_key: "hooks" },
      redis: { url: `redis://${broker}`, stream: "hooks" },
      google_pubsub: { project: "project", topic: "hooks", endpoint: url, "auth.type": "none" },
    };
    assert.deepEqual(await main.locator("[name=new_type] option").allTextContents(), [...Object.keys(sinks), "pull"]);
    await lastSink.getByRole("button", { name: "Remove sink" }).press("Enter");
    for (const [type, values] of Object.entries(sinks)) await addSink(type, { ...values, paused: "true" });
    await press("Review…");
    await press("Save");
    await see("Revision 2");
    await follow("Edit");
    await lastSink.getByLabel("Event types").fill("push");
    await press("Review…");
    await see("sinks.google_pubsub.events", dialog);
    assert.equal(await dialog.locator("tbody tr").count(), 1);
    await press("Cancel");
    await follow("Cancel");
    await press("Discard");
  },

  async "a tenant previews a hook and erases it"() {
    await open("e", "Events");
    await rows.first().getByRole("button").press("Enter");
    await see('"ref": "main"', card("Preview"));
    await assertFits();
    await screenshot("phone-preview");
    await follow("Open");
    await press("Erase…");
    await press("Erase");
    await see("This hook was erased.");
    await until("the erasure", async () => !(await two.get("events?source=repos")).items.length);
  },

  async "red is for hooks that need action, and not for those that an operator has deleted"() {
    const site = await startSite();
    const other = await startBrowser(site.admin);
    const tools = toolsFor(other.page);
    try {
      site.consumer.rejection = "a test hook";
      await site.post("billing", "evt_test");
      await other.page.setViewportSize({ width: 390, height: 800 });
      await other.page.goto(`${site.admin}console/#/?period=day`);
      await tools.see("1 dead", tools.card("Balance").locator("h2.bad"));
      site.run("dlq", "purge", "--source", "billing", "--yes");
      await tools.see("1 purged", tools.card("Balance").locator("h2.muted"));
      await tools.assertFits();
      await tools.card("Deliveries").scrollIntoViewIfNeeded();
      await other.screenshot("phone-purged");
      await site.restart();
      await other.page.setViewportSize({ width: 1280, height: 860 });
      await tools.card("Balance").locator(".more > summary").press("Enter");
      await tools.see(/Source github may have missed events .* does not retry/, tools.card("Balance"));
      await other.screenshot("missed");
    } finally {
      await Promise.all([other.browser.close(), site.stop()]);
    }
  },
};

runSteps("routine tasks in the web console", steps, session, stop);
