// Explains a mismatch on its page, and compares it with the hook that had its event ID first.

import { client, path } from "./api.js";
import { decode, fromBase64 } from "./body.js";
import { diffLines } from "./diff.js";
import { h } from "./dom.js";
import { bytes } from "./format.js";
import { MISMATCH_HELP } from "./mismatches.js";
import { badge, card, code, facts, link, messageOf, small, time } from "./widgets.js";

const LINES_MAX = 500;

/** @param {Child} text */
const paragraph = (text) => h("p", { class: "padded" }, text);

/** @param {import("./diff.js").Line} line */
function lineView({ kind, text }) {
  if (kind === "removed") return h("del", {}, `- ${text}`);
  return kind === "added" ? h("ins", {}, `+ ${text}`) : h("span", {}, `  ${text}`);
}

/**
 * @param {Context} context
 * @param {HookHistory} first
 * @param {HookHistory} story
 */
async function bodyDifference({ canAct }, first, story) {
  if (!canAct) return paragraph("Comparing the bodies requires admin.token or the role operator.");
  if (typeof first.body_base64 !== "string" || typeof story.body_base64 !== "string") {
    const which = typeof story.body_base64 === "string" ? "the first hook" : "this hook";
    return paragraph(`The body of ${which} is not available. After delivery, only the archive keeps a body.`);
  }
  if (first.body_base64 === story.body_base64) return paragraph("The bodies are the same.");
  const before = await decode(fromBase64(first.body_base64), first.content_type);
  const after = await decode(fromBase64(story.body_base64), story.content_type);
  const cutAt = before.cutAt || after.cutAt;
  const limit = cutAt && `Only the first ${bytes(cutAt)} are compared.`;
  if (before.text === after.text) {
    return paragraph(limit ? `${limit} They are the same.` : "The bodies differ only in spacing or encoding.");
  }
  const lines = diffLines(before.text, after.text);
  const notes = [
    "Lines with - are only in the first hook, and lines with + only in this one.",
    lines.length > LINES_MAX && `Only the first ${LINES_MAX} lines of the difference are shown.`,
    limit,
  ];
  return h(
    "div",
    {},
    h("pre", { class: "diff", tabindex: 0 }, lines.slice(0, LINES_MAX).map(lineView)),
    paragraph(small(notes.filter(Boolean).join(" "))),
  );
}

/**
 * @param {Context} context
 * @param {HookHistory} story
 * @param {string} id of the first hook
 */
async function comparison(context, story, id) {
  // Another node of a fleet may have received the first hook.
  const { get } = client({ ...context.scope, node: "" });
  /** @type {HookHistory} */
  const first = await get(path("hooks", id, "history"), { body: context.canAct });
  if (!first.found_in.length) return [facts({ "First hook": code(id) }), paragraph("There is no record of that hook.")];
  const hasOtherUrl = !!first.target && !!story.target && first.target !== story.target;
  const details = facts({
    "First hook": [link("hook", { id }, code(id)), " ", badge(first.state)],
    "Its type": first.event_type,
    "Its arrival": [time(first.received_at), first.node && ` on ${first.node}`],
    "Its URL": hasOtherUrl && code(first.target),
    "This URL": hasOtherUrl && code(story.target),
  });
  return [details, await bodyDifference(context, first, story)];
}

/**
 * @param {Context} context
 * @param {HookHistory} story with its body
 */
export async function mismatchCard(context, story) {
  const id = story.mismatch_of;
  const details = id
    ? await comparison(context, story, id).catch((error) =>
        paragraph([link("hook", { id }, "The first hook"), ` cannot be read. ${messageOf(error)}`]),
      )
    : paragraph("The first hook is not known.");
  return card("Mismatch", [paragraph(MISMATCH_HELP), details]);
}
