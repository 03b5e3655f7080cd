// Keeps mismatches out of an action on many hooks until the user asks for them.
//
// A mismatch has the event ID of an earlier hook, but another body or URL. It may be an event that was never attempted,
// or a forgery. The node includes one only if a request has its ID or the status `mismatch`.

import { h } from "./dom.js";
import { number, plural, sum } from "./format.js";
import { link, notice } from "./widgets.js";

export const MISMATCH = "mismatch";
export const MISMATCH_HELP =
  "A mismatch has the event id of an earlier hook, but another body or URL. It can be a different event, a retry " +
  "that the provider encoded anew, or a forged body. The node cannot tell which, so it does not deliver it by itself.";

/** @param {number} count */
export const mismatches = (count) => `${number(count)} ${count === 1 ? "mismatch" : "mismatches"}`;

/** @typedef {{ matched: number, mismatches?: number }} Counted */

/** The requests of one action: those that it always makes, and those for the mismatches that the user can add. */
export class MismatchChoice {
  #box = h("input", { type: "checkbox" });
  #main;
  #optional;
  #isOfRows;

  /**
   * @param {{ others: object[], mismatches: object[], isOfRows: boolean }} selections
   */
  constructor({ others, mismatches, isOfRows }) {
    /** Whether the user has chosen only mismatches. That is a request for them. */
    this.isOfMismatches = !others.length;
    this.#main = this.isOfMismatches ? mismatches : others;
    this.#optional = this.isOfMismatches ? [] : mismatches;
    this.#isOfRows = isOfRows;
  }

  /**
   * @param {HookSummary[]} items
   * @param {(items: HookSummary[]) => object[]} select
   */
  static ofRows(items, select) {
    const groups = Object.groupBy(items, ({ mismatch }) => (mismatch ? "mismatches" : "others"));
    const [others, mismatches] = [groups.others, groups.mismatches].map((group) => (group ? select(group) : []));
    return new MismatchChoice({ others, mismatches, isOfRows: true });
  }

  /**
   * @param {Query} selection
   * @param {boolean} [takesStatus] whether the request can have a status
   */
  static ofFilter(selection, takesStatus = true) {
    const others = selection.status === MISMATCH ? [] : [selection];
    const canAdd = takesStatus && (selection.status ?? MISMATCH) === MISMATCH;
    const mismatches = canAdd ? [{ ...selection, status: MISMATCH }] : [];
    return new MismatchChoice({ others, mismatches, isOfRows: false });
  }

  /** The selections that the user has confirmed. */
  get selections() {
    return this.#box.checked ? [...this.#main, ...this.#optional] : this.#main;
  }

  /**
   * A number of selected hooks, in words.
   * @param {number} count
   * @param {string} noun for a hook that is not a mismatch
   */
  name(count, noun) {
    return this.isOfMismatches ? mismatches(count) : plural(count, noun);
  }

  /**
   * Counts the selections, and the mismatches apart.
   * @template {Counted} T
   * @param {(selections: object[]) => Promise<T[]>} dryRun
   * @param {string} verb what the action would do to a mismatch
   */
  async count(dryRun, verb) {
    const responses = await dryRun(this.#main);
    const [matched, omitted] = [sum(responses, "matched"), sum(responses, "mismatches")];
    const offered = this.#isOfRows || omitted ? sum(await dryRun(this.#optional), "matched") : 0;
    const left = Math.max(omitted, offered);
    const list = link("dead-letters", { status: MISMATCH }, "View mismatches");
    const omission = left > 0 && [`This leaves out ${mismatches(left)}. `, offered > 0 && list];
    return {
      responses,
      matched,
      // More mismatches must also be confirmed again.
      total: matched && matched + offered,
      omission,
      details: [
        (omission || this.isOfMismatches) && notice("warn", omission || MISMATCH_HELP, omission && MISMATCH_HELP),
        offered > 0 && h("label", { class: "check" }, this.#box, `Also ${verb} ${mismatches(offered)}`),
      ],
    };
  }
}
