// The steps of an action on many hooks: fix the selection, count it, ask, act, and show the result.

import { h } from "./dom.js";
import { number } from "./format.js";
import { confirmAction, notice, toast } from "./widgets.js";

const TENANTS_SHOWN = 20;

/**
 * @typedef {object} Count What an action would do.
 * @property {number} total
 * @property {string} object the same number in words, such as `3 hooks`
 * @property {Child} details the selection and the consequences
 * @property {boolean} [isPartial] whether more hooks may match
 * @property {Child} [whenNone] replaces the dialog if nothing matches
 * @property {FleetResponse[]} [responses] those that have the count
 */

/** @typedef {{ scope?: Api["Scope"] }} FleetResponse A response that can lack nodes of a fleet. */

/**
 * The nodes that are missing from any of these responses, separated by commas.
 * @param {FleetResponse[]} responses
 */
function missingNodes(responses) {
  return [...new Set(responses.flatMap(({ scope }) => scope?.unanswered.map(({ node }) => node) ?? []))].join(", ");
}

/**
 * Says that a count lacks nodes, if it does.
 * @param {FleetResponse[]} [responses]
 */
export function uncounted(responses = []) {
  const nodes = missingNodes(responses);
  return nodes && `The count is unknown for ${nodes}, which did not answer.`;
}

/**
 * Adds to a filter the tenant that the user acts for, or else the only tenant that has its source and sink.
 * Throws if there are several.
 * @param {Context} context
 * @param {Query} filter
 * @returns {Promise<Query>}
 */
export async function withTenant({ scope, get }, filter) {
  const { tenant, source, sink } = filter;
  if (tenant) return filter;
  if (scope.tenant) return { tenant: scope.tenant, ...filter };
  if (!(source || sink)) return filter;
  /** @type {Api["Tenants"]} */
  const { items, total } = await get("tenants", { source, sink, limit: TENANTS_SHOWN });
  if (total > 1) {
    const names = items.map((item) => item.tenant).join(", ");
    const more = total > items.length ? ` and ${number(total - items.length)} more` : "";
    throw new Error(`Nothing was done: the name matches ${number(total)} tenants (${names}${more}). Enter a tenant.`);
  }
  return total ? { tenant: items[0].tenant, ...filter } : filter;
}

/**
 * Limits a filter to the hooks that were received up to a time, if one is given.
 * @param {Query} filter
 * @param {number} [time]
 * @returns {Query}
 */
export function receivedBy(filter, time) {
  if (time === undefined) return filter;
  // A period must not end before it starts.
  return { ...filter, until: Math.min(Math.max(time, Number(filter.since ?? 0)), Number(filter.until ?? Infinity)) };
}

/**
 * Limits a filter to the hooks that have arrived by the node's clock, so that later ones are not affected.
 * @param {Context} context
 * @param {Query} filter
 * @param {boolean} [isOfDeadLetters] also excludes older hooks that fail later
 * @returns {Promise<Query>}
 */
export async function pin({ get }, filter, isOfDeadLetters = false) {
  /** @type {Status} */
  const { now } = await get("status");
  const pinned = receivedBy(filter, now);
  if (!isOfDeadLetters) return pinned;
  // The node stores the time of a failure in whole seconds, so the count must wait for the end of this one.
  const restMs = 1000 - (now % 1000);
  await new Promise((resolve) => setTimeout(resolve, restMs));
  return { ...pinned, died_until: now + restMs - 1 };
}

/**
 * Asks for confirmation of a count. A hook can begin to match while the dialog is open, for example because its
 * delivery ends, so the count is repeated, and a higher one is confirmed again.
 * @param {Context} context
 * @param {string} verb
 * @param {"primary" | "bad"} style
 * @param {() => Count | Promise<Count>} count
 */
export async function confirmCount(context, verb, style, count) {
  const { node } = context.scope;
  /** @type {(count: Count, warning?: Child) => Promise<boolean> | false} */
  const ask = ({ object, details, isPartial, responses }, warning) => {
    const gap = uncounted(responses);
    const content = [
      warning,
      details,
      gap && notice("warn", gap),
      node && h("p", {}, `This covers only the node ${node}.`),
    ];
    return context.isOpen() && confirmAction(verb, `${isPartial ? "at least " : ""}${object}`, content, style);
  };
  const first = await count();
  if (!first.total && !first.isPartial) {
    const gap = uncounted(first.responses);
    toast([first.whenNone ?? "Nothing matches.", gap && ` ${gap}`], gap ? "warn" : "info");
    await context.refresh();
    return false;
  }
  if (!(await ask(first))) return false;
  const second = first.isPartial ? first : await count();
  if (second.total <= first.total) return true;
  const warning =
    "Nothing was done yet, because more hooks match now. Any that begin to match from now on are included.";
  return ask(second, notice("warn", warning));
}

/**
 * Repeats the request of each selection until it has covered all hooks, and returns the responses.
 * @template {{ next?: string | null }} T
 * @param {Pick<Context, "send">} context
 * @param {string} route
 * @param {object[]} selections
 * @param {object} [options]
 * @returns {Promise<T[]>}
 */
export async function postAll({ send }, route, selections, options) {
  const responses = [];
  for (const selection of selections) {
    /** @type {string | undefined} */
    let cursor;
    do {
      /** @type {T} */
      const response = await send("POST", route, { ...selection, ...options, cursor });
      responses.push(response);
      cursor = response.next ?? undefined;
    } while (cursor);
  }
  return responses;
}

/**
 * @typedef {object} Result What an action has done.
 * @property {string} text
 * @property {FleetResponse[]} [responses]
 * @property {string | false} [shortfall] what it has not done
 */

/**
 * Runs an action, shows its result, and updates the page. That also follows an error, which can leave a part done.
 * @param {Context} context
 * @param {() => Promise<Result>} work
 */
export async function act(context, work) {
  try {
    const { text, responses = [], shortfall } = await work();
    const nodes = missingNodes(responses);
    const uncovered = nodes && `This does not cover ${nodes}. Repeat it later.`;
    toast([text, shortfall, uncovered].filter(Boolean).join(" "), shortfall || uncovered ? "warn" : "good");
  } finally {
    await context.refresh();
  }
}

/**
 * Selects exactly these rows: an id alone would match the hook's deliveries to every sink.
 * @param {HookSummary[]} items
 */
export function selectionsOf(items) {
  const groups = Map.groupBy(items, ({ sink }) => sink ?? undefined);
  return [...groups].map(([sink, group]) => ({ sink, ids: group.map(({ id }) => id) }));
}
