// Describes the gaps of a report, and settles them.

import { act, confirmCount } from "./actions.js";
import { h } from "./dom.js";
import { duration, fullName, localTime, plural, words } from "./format.js";
import { button, markdown } from "./widgets.js";

/** @param {Api["MissedEvents"]} missed */
export function describeGap({ tenant, source, refused, periods, next_step, causes = [] }) {
  const times = periods.map(({ from, until }) => `for ${duration(until - from)} from ${localTime(from)}`).join(", ");
  const refusals = refused ? ` It refused ${plural(refused, "verified request")}.` : "";
  const subject = source === "*" ? "The node" : `Source ${fullName({ tenant, source })}`;
  const why = causes.length ? ` (${causes.map(words).join(", ")})` : "";
  return `${subject} may have missed events ${times}${why}.${refusals} ${next_step}`;
}

/**
 * The button that settles the listed gaps, and no later ones.
 * @param {Context} context
 * @param {Names} names
 * @param {Api["Report"]} report
 */
export function settleButton(context, { tenant, source }, { missed = [], since, until, now }) {
  const selected = missed.filter(({ continues }) => !continues);
  const settle = async () => {
    const details = [
      selected.map((own) => h("p", {}, markdown(describeGap(own)))),
      h("p", {}, "Settling resends nothing. The gaps stay listed, but no longer fail the daily check."),
    ];
    const count = { total: selected.length, object: `the gaps of ${plural(selected.length, "source")}`, details };
    if (!(await confirmCount(context, "Settle", "primary", () => count))) return;
    await act(context, async () => {
      const names = { ...(tenant && { tenant }), ...(source && { source }) };
      /** @type {Api["Settled"]} */
      const { items } = await context.send("POST", "report/settlements", { ...names, since, until, before: now });
      return { text: `Settled the gaps of ${plural(items.length, "source")}.` };
    });
  };
  // The value makes a poll replace the button when the gaps change.
  const value = JSON.stringify(selected.map((own) => [own.tenant, own.source, own.periods]));
  return context.canAct && selected.length > 0 && button("Settle gaps", settle, { value });
}
