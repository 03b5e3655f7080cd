// Saves or deletes a managed source. The dialog and the change apply to one revision.

import { ApiError, path, queryString } from "./api.js";
import { countWaiting } from "./cancel.js";
import { h } from "./dom.js";
import { REDACTED, deliveries, flatten, fullName } from "./format.js";
import { code, confirmAction, markdown, messageOf, navigate, notice, table, toast } from "./widgets.js";

/** @typedef {{ tenant: string, source: string }} SourceNames */
/** @typedef {{ sink: string, paused: boolean }} PauseChange */

/** @param {SourceNames} names */
const routeOf = ({ tenant, source }) => path("tenants", tenant, "sources", source);

/**
 * The name of a sink in a definition.
 * @param {Settings} sink
 */
export const nameOfSink = ({ name, type }) => String(name ?? type);

/** @param {unknown} value */
function describe(value) {
  const lines = flatten(value).map(([key, text]) => h("div", {}, code(key ? `${key}: ${text}` : text)));
  return lines.length ? lines : "–";
}

/**
 * The new value of a setting. The node hides the path of a URL, but the form has it.
 * @param {Api["SourceChange"]} change
 * @param {Settings[]} sinks
 */
function newValue({ key, from, to }, sinks) {
  const entered = sinks.flatMap((sink) => flatten(sink, `sinks.${nameOfSink(sink)}`)).find(([own]) => own === key);
  // A URL with a user can have a password.
  const isUrl = entered && /^https?:\/\/[^@]*$/.test(entered[1]) && String(to).endsWith(`/${REDACTED}`);
  if (isUrl) return code(entered[1]);
  return JSON.stringify(from) === JSON.stringify(to) ? "A new value, which is hidden" : describe(to);
}

/**
 * Says what happens to the deliveries of a sink or a source that is removed.
 * @param {import("./cancel.js").Backlog} backlog
 * @param {string} subject
 */
function backlogOf({ waiting, gap }, subject) {
  const count = `${subject} has ${deliveries(waiting)} waiting${gap ? ` on the nodes that answered. ${gap}` : "."}`;
  return `${count} Deliveries that wait when it is removed become dead letters.`;
}

/** @param {import("./cancel.js").Backlog} backlog */
const mayHaveHooks = ({ waiting, gap }) => waiting > 0 || !!gap;

/**
 * Shows the differences and their consequences, and saves after confirmation. Returns whether the work is done.
 * @param {Context} context
 * @param {SourceNames} names
 * @param {Settings & { sinks: Settings[] }} settings
 * @param {Api["Source"] | null} old as the form was opened
 * @param {PauseChange[]} pauses the sinks that the form pauses or resumes
 */
export async function saveSource(context, names, settings, old, pauses) {
  const [route, query] = [routeOf(names), queryString({ keep_secrets: !!old, revision: old?.revision })];
  /** @type {Api["SourcePlan"]} */
  const plan = await context.send("POST", `${route}/plan${query}`, settings);
  if (!old && plan.revision) throw new ApiError(409, "A source with this name exists.", "source_exists");
  // A pause that was set with a button overrides the setting, so the review shows the state of the sink.
  const states = pauses.map(({ sink, paused }) => ({ key: `sinks.${sink}.paused`, from: !paused, to: paused }));
  const changes = [...plan.changes.filter(({ key }) => !states.some((state) => state.key === key)), ...states];
  if (!changes.length) return true;

  /** @type {Column<Api["SourceChange"]>[]} */
  const columns = [
    ["Setting", (change) => code(change.key)],
    ["Now", (change) => describe(change.from)],
    ["New", (change) => newValue(change, settings.sinks)],
  ];
  if (!old) columns.splice(1, 1);
  const kept = settings.sinks.map(nameOfSink);
  const backlogs = [];
  for (const { sink } of old?.sinks.filter(({ sink }) => !kept.includes(sink)) ?? []) {
    const backlog = await countWaiting(context, { ...names, sink });
    backlogs.push(notice(mayHaveHooks(backlog) ? "warn" : "info", backlogOf(backlog, `The sink ${sink}`)));
  }
  // The plan advises commands for a removed sink, and does not know that the form resumes a sink.
  const replaced = [backlogs.length > 0 && "sinks", ...pauses.map(({ sink }) => `sinks[${kept.indexOf(sink)}].paused`)];
  const warnings = plan.warnings.filter(({ key }) => !replaced.includes(key));
  const review = [
    table(changes, columns, ""),
    backlogs,
    warnings.map(({ message }) => notice("warn", markdown(message))),
  ];
  if (!context.isOpen()) return false;
  if (!(await confirmAction(old ? "Save" : "Create", `source ${fullName(names)}`, review, "primary"))) return false;

  if (!old) await context.send("POST", path("tenants", names.tenant, "sources"), { ...settings, name: names.source });
  else if (plan.changes.length) await context.send("PUT", route + query, settings);
  for (const { sink, paused } of pauses) {
    await context.send("PATCH", `${route}/${path("sinks", sink)}`, { paused }).catch((cause) => {
      const text = `The settings are saved, but the sink ${sink} was not ${paused ? "paused" : "resumed"}.`;
      throw new Error(`${text} ${messageOf(cause)}`, { cause });
    });
  }
  return true;
}

/**
 * Deletes a source after confirmation. If deliveries begin to wait meanwhile, asks a second time.
 * @param {Context} context
 * @param {SourceNames} names
 */
export async function deleteSource(context, names) {
  const [route, object] = [routeOf(names), `source ${fullName(names)}`];
  /** @type {Api["Source"]} */
  const { revision } = await context.get(route);
  /** @param {string | false} backlog */
  const attempt = async (backlog) => {
    const details = [h("p", {}, "Its provider then gets 404."), backlog && notice("warn", backlog)];
    if (!context.isOpen() || !(await confirmAction("Delete", object, details, "bad"))) return;
    await context.send("DELETE", route + queryString({ revision, deliveries: backlog && "dead_letter" }));
    await navigate("sources", {});
    toast(`Deleted the ${object}.`);
  };
  const counted = await countWaiting(context, names);
  try {
    await attempt(mayHaveHooks(counted) && backlogOf(counted, "The source"));
  } catch (error) {
    if (!(error instanceof ApiError && error.code === "source_has_deliveries")) throw error;
    const backlog = backlogOf(await countWaiting(context, names), "It");
    await attempt(`The source was not deleted, because it may have undelivered hooks. ${backlog}`);
  }
}
