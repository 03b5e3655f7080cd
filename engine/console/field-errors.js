// Shows the errors of the source form beside their fields.

import { h } from "./dom.js";
import { REDACTED } from "./format.js";

/**
 * Shows an error beside a field until that is changed. The first such field gets the focus.
 * @param {HTMLElement} control
 * @param {string} text
 */
export function markInvalid(control, text) {
  const error = h("small", { class: "field-error", role: "alert" }, text);
  control.closest("fieldset > *, .fields > *, .live > *")?.append(error);
  for (const section of control.closest("fieldset")?.querySelectorAll("details") ?? []) {
    section.open ||= section.contains(control);
  }
  if (!control.closest("form")?.querySelector("[aria-invalid]")) control.focus();
  control.ariaInvalid = "true";
  const clear = () => {
    error.remove();
    control.ariaInvalid = null;
  };
  control.addEventListener("input", clear, { once: true });
}

/**
 * Whether a field has a value that the node has hidden.
 * @param {Element} control
 */
export const isHidden = (control) => "value" in control && String(control.value).includes(REDACTED);

/**
 * Shows a validation error beside the field that it names, such as `sinks[0].url`. False if there is no such field.
 * @param {HTMLFormElement} form
 * @param {import("./api.js").ApiError} error
 */
export function showBesideField(form, { key = "", message }) {
  const [, sink, name, index = 0] = /^(?:sinks\[(\d+)\]\.)?([\w.-]+)(?:\[(\d+)\])?$/.exec(key) ?? [];
  const group = form.querySelectorAll("fieldset").item(sink ? Number(sink) + 1 : 0);
  // One field has all headers.
  const control =
    name && group?.querySelectorAll(`[name="${name.replace(/^headers\..*/, "headers")}"]`).item(Number(index));
  if (!(control instanceof HTMLElement)) return false;
  const hasPlaceholder = isHidden(control) && message.includes("placeholder");
  const text = message.replace(`Invalid ${key}: `, "");
  markInvalid(control, hasPlaceholder ? `Enter the whole value. A changed value cannot contain ${REDACTED}.` : text);
  return true;
}
