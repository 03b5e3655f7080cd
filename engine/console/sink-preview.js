// Shows what one sink would receive for a hook.

import { bodyView, fromBase64 } from "./body.js";
import { h } from "./dom.js";
import { indentJson } from "./format.js";
import { code, small } from "./widgets.js";

/** The most characters of an envelope that are shown. */
const ENVELOPE_MAX = 4000;

/**
 * The key and the headers of the request or the message.
 * @param {Api["SinkPreview"]} preview
 */
export function headersOf({ key, headers, message }) {
  return [...(key ? [["key", key]] : []), ...(message?.headers ?? headers)];
}

/**
 * The body, followed by the envelope that has it, if the sink uses one.
 * @param {Api["SinkPreview"]} preview
 */
export async function payloadOf({ request, body_base64, content_type, message }) {
  const { text, note } = await bodyView(fromBase64(body_base64 ?? ""), content_type);
  const envelope = message?.envelope;
  if (!envelope) return [small(code(request)), note, text];
  const shown = envelope.length > ENVELOPE_MAX ? `${envelope.slice(0, ENVELOPE_MAX)}…` : indentJson(envelope);
  return [
    small("The message"),
    h("pre", { tabindex: 0 }, shown),
    small(["Its ", code("body_base64"), ", decoded"]),
    note,
    text,
  ];
}

/**
 * A filter is applied when a hook is accepted, so a later one does not stop a delivery that already waits.
 * @param {Api["SinkPreview"]} preview
 * @param {{ sink?: Maybe<string>, outcome?: Maybe<string> }[]} deliveries of the hook
 */
export function waitingNote({ sink, skipped_by }, deliveries) {
  const waits = deliveries.some((own) => own.sink === sink && own.outcome === "waiting");
  return (
    !!skipped_by && waits && "This hook already waits for the sink, so it is still delivered unless you cancel it."
  );
}
