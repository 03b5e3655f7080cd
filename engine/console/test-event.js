// The dialog that has the node send a test event to a source.

import { get, path } from "./api.js";
import { fill, h } from "./dom.js";
import { fullName } from "./format.js";
import { button, code, field, link, messageOf, notice, row, showDialog } from "./widgets.js";

/** @param {string} text */
const toBase64 = (text) =>
  btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));

/**
 * What the source has done with an accepted event.
 * @param {Api["TestHook"]} sent
 * @returns {Promise<[Tone, string]>}
 */
async function fateOf({ id, response }) {
  if (response.includes('"duplicate"')) return ["warn", "It is a duplicate, so no sink receives it."];
  /** @type {HookHistory | null} The event was sent even if this request fails. */
  const story = id ? await get(path("hooks", id, "history")).catch(() => null) : null;
  if (story?.state === "skipped") return ["warn", "No sink matched, so the event is not delivered."];
  const sinks = story?.deliveries.flatMap(({ sink }) => sink ?? []) ?? [];
  return sinks.length ? ["good", `It goes to ${sinks.join(", ")}.`] : ["info", "Its sinks are not known yet."];
}

/** @param {Api["TestHook"]} sent */
async function outcome(sent) {
  const { accepted, status, id, response } = sent;
  /** @type {[Tone, string]} */
  const [tone, fate] = accepted ? await fateOf(sent) : ["bad", "It did not accept the event."];
  const text = `The source responded with HTTP ${status}. ${fate} `;
  return notice(tone, [text, id && link("hook", { id }, "View the hook")], code(response));
}

/**
 * @param {Context} context
 * @param {Api["Source"]} view
 */
export function sendTestEvent(context, { tenant, source, settings }) {
  const result = h("div", { class: "live", role: "status" });
  /** @type {(label: string, name: string, rows: number, placeholder: string) => Child} */
  const area = (label, name, rows, placeholder) =>
    h("label", {}, label, h("textarea", { name, rows, placeholder, spellcheck: "false" }));
  const fields = h(
    "form",
    { class: "stack" },
    "event_type" in settings && field("Event type", { name: "type", placeholder: "ankusa.test" }),
    area("Body", "body", 5, "A small test event with a new id"),
    area("Headers", "headers", 2, "name: value"),
  );
  const post = async () => {
    const { type, body, headers } = Object.fromEntries(
      [...new FormData(fields)].map(([name, value]) => [name, String(value)]),
    );
    const request = {
      event_type: type?.trim() || undefined,
      body_base64: body ? toBase64(body) : undefined,
      headers: headers.split("\n").filter((line) => line.trim()),
    };
    try {
      const sent = await context.send("POST", path("tenants", tenant, "sources", source, "test-hooks"), request);
      fill(result, await outcome(sent));
      await context.refresh();
    } catch (error) {
      fill(result, notice("bad", messageOf(error)));
    }
  };
  const submit = button("Send", post, { class: "primary" });
  fields.addEventListener("submit", (event) => {
    event.preventDefault();
    submit.click();
  });
  return showDialog(`Send a test event to ${fullName({ tenant, source })}`, (close) => [
    h("p", { class: "muted" }, "The event is marked as a test. Only an admin's has the provider's signature."),
    fields,
    result,
    row(
      button("Close", () => close()),
      submit,
    ),
  ]);
}
