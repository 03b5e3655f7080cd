// What the tests of the console share: actions on a page, and running steps in order.

import assert from "node:assert/strict";
import { test } from "node:test";
import { until } from "./site.js";

/** @param {import("playwright-core").Page} page */
export function toolsFor(page) {
  const main = page.locator("main:not([aria-busy])");
  const rows = main.locator("tbody tr");

  /** @param {string} title */
  const card = (title) => main.locator(`section[aria-label="${title}"]`);
  /**
   * @param {string | RegExp} text
   * @param {import("playwright-core").Locator} [within]
   */
  const see = (text, within = main) => until(`the text ${text}`, () => within.filter({ hasText: text }).count());
  /** @param {number} count */
  const seeRows = (count) => until(`${count} rows`, async () => (await rows.count()) === count);
  /** Waits until no action is running. */
  const idle = () => until("the end of the action", async () => !(await page.locator("[aria-busy]").count()));

  /**
   * Activates a button by keyboard.
   * @param {string} name
   */
  async function press(name) {
    await page.getByRole("button", { name, exact: true }).and(page.locator(":enabled:not([aria-busy])")).press("Enter");
  }

  /**
   * Opens another page with its shortcut.
   * @param {string} key
   * @param {string} title
   */
  async function open(key, title) {
    await idle();
    await page.keyboard.type(`g${key}`);
    await see(title, main.locator("h1"));
  }

  /** @param {string} token */
  async function signIn(token) {
    await page.getByLabel("Token", { exact: true }).fill(token);
    await press("Sign in");
  }

  /**
   * Adds a sink to the source form.
   * @param {string} type
   * @param {Record<string, string>} [values] by the name of their field
   */
  async function addSink(type, values) {
    await main.locator("[name=new_type]").selectOption(type);
    await press("Add sink");
    if (!values) return;
    const sink = main.locator("fieldset").last();
    await sink.locator("details").evaluateAll((all) => all.forEach((own) => own.setAttribute("open", "")));
    for (const [name, value] of Object.entries(values)) {
      const control = sink.locator(`[name="${name}"]`);
      const isChoice = await control.evaluate((own) => own instanceof HTMLSelectElement);
      await (isChoice ? control.selectOption(value) : control.fill(value));
    }
  }

  /** Fails if anything scrolls sideways, or if the time labels of a chart touch. */
  async function assertFits() {
    const overflowing = await page
      .locator("html, .scroll, dialog, .preview, .figures")
      .evaluateAll((all) => all.filter((element) => element.scrollWidth > element.clientWidth).length);
    assert.equal(overflowing, 0, page.url());
    for (const chart of await page.locator(".bars").all()) {
      const labels = chart.locator('text[text-anchor="middle"]:visible');
      const boxes = await labels.evaluateAll((all) => all.map((label) => label.getBoundingClientRect().toJSON()));
      assert.ok(
        boxes.slice(1).every(({ left }, index) => left >= boxes[index].right + 8),
        page.url(),
      );
    }
  }

  return { signIn, addSink, assertFits, main, rows, card, see, seeRows, idle, press, open };
}

/**
 * The tools for a tab, with those that open an address and find its dialog, its toast and its fields.
 * @param {import("playwright-core").Page} tab
 */
export function userOf(tab) {
  const tools = toolsFor(tab);
  const [dialog, toast] = [tab.locator("dialog"), tab.locator("#toast")];
  /** @param {string} address */
  async function visit(address) {
    await tools.idle();
    // The handler of the console runs first, and marks the page as busy.
    await tab.evaluate((hash) => {
      const isOpen = location.hash === hash;
      const left = new Promise((resolve) => addEventListener("hashchange", () => resolve(null), { once: true }));
      if (isOpen) dispatchEvent(new HashChangeEvent("hashchange"));
      else location.hash = hash;
      return left;
    }, `#/${address}`);
    await tools.idle();
  }
  /** @param {string} label */
  const field = (label) => tab.getByLabel(label, { exact: true });
  return { ...tools, tab, dialog, toast, visit, field };
}

/**
 * Runs the steps until one fails, and then prints the page.
 * @param {string} title
 * @param {Record<string, () => Promise<void>>} steps
 * @param {Awaited<ReturnType<typeof import("./browser.js").startBrowser>>} session
 * @param {() => Promise<void>} stop
 */
export function runSteps(title, steps, { browser, page, violations }, stop) {
  test(title, async (t) => {
    t.after(() => Promise.all([browser.close(), stop()]));
    for (const [name, step] of Object.entries(steps)) {
      let hasPassed = false;
      await t.test(name, async () => {
        await step();
        assert.deepEqual(violations, []);
        hasPassed = true;
      });
      if (!hasPassed) return t.diagnostic([...violations, await page.locator("body").innerText()].join("\n"));
    }
  });
}
