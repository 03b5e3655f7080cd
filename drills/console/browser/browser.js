// Starts Chromium and records what must never happen on a page of the console.

import { chromium } from "playwright-core";
import { TIMEOUT_MS } from "./site.js";

const FLAGS = [
  "--disable-gpu",
  "--disable-quic",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
  "--no-proxy-server",
  // The tests use only addresses, so every name lookup would be the browser's own.
  "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.*",
];

/** @param {URL} admin */
export async function startBrowser(admin) {
  const browser = await chromium.launch({ executablePath: process.env.CONSOLE_CHROMIUM, args: FLAGS });
  /** @type {string[]} */
  const violations = [];

  /** Opens a page that shares no storage with the others. */
  async function newUser() {
    const context = await browser.newContext({ viewport: { width: 1280, height: 860 } });
    context.setDefaultTimeout(TIMEOUT_MS);
    if (process.env.CONSOLE_FROM_DISK) {
      const policy = (await fetch(`${admin}console/`)).headers.get("content-security-policy") ?? "";
      await context.route(`${admin}console/**`, (route) => {
        const path = `engine${new URL(route.request().url()).pathname.replace(/\/$/, "/index.html")}`;
        return route.fulfill({ path, headers: { "content-security-policy": policy } });
      });
    }
    return watch(await context.newPage());
  }

  /** @param {import("playwright-core").Page} page */
  function watch(page) {
    page.on("pageerror", (error) => violations.push(String(error.stack)));
    page.on("console", (message) => {
      if (/Content Security Policy|Trusted/.test(message.text())) violations.push(message.text());
    });
    page.on("request", (request) => {
      const url = request.url();
      if (![`${admin}console`, `${admin}v1/`].some((prefix) => url.startsWith(prefix))) violations.push(url);
    });
    return page;
  }

  const page = await newUser();
  const newTab = async () => watch(await page.context().newPage());

  /**
   * Saves the page in both themes if screenshots were requested.
   * @param {string} name
   */
  async function screenshot(name, shown = page) {
    const dir = process.env.CONSOLE_SCREENSHOTS;
    if (!dir) return;
    for (const colorScheme of /** @type {const} */ (["dark", "light"])) {
      await shown.emulateMedia({ colorScheme });
      await shown.screenshot({ path: `${dir}/${name}-${colorScheme}.png`, caret: "initial" });
    }
  }
  return { browser, page, violations, screenshot, newUser, newTab };
}
