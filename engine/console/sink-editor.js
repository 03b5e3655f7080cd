// One sink in the source form.

import { fill, h } from "./dom.js";
import { isHidden } from "./field-errors.js";
import { sinkFields } from "./sink-form.js";
import { nameOfSink } from "./source-change.js";
import { button, messageOf, notice } from "./widgets.js";

/** A trial is repeated after this time without typing. */
const TYPING_MS = 400;

/** @param {Settings} sink */
const isPaused = ({ paused }) => String(paused) === "true";

/** The fields of one sink, and the trial of its expressions. */
export class SinkEditor {
  #trials = 0;
  #result = h("div", { class: "wide trial", role: "status" });
  #settings;
  #state;
  #readFields;

  /**
   * @param {Api["SinkKey"][]} keys
   * @param {Settings} settings
   * @param {Maybe<(editor: SinkEditor) => void>} remove
   * @param {Maybe<(sink: Settings) => Promise<Child>>} trial absent if there is no history
   * @param {Api["Sink"]} [state] of a sink that is stored
   */
  constructor(keys, settings, remove, trial, state) {
    // A button can pause or resume a sink without changing its setting. The field shows the state.
    const shown = state && state.paused !== isPaused(settings) ? { ...settings, paused: state.paused } : settings;
    const { common, rare, read } = sinkFields(keys, shown);
    this.#settings = settings;
    this.#state = state;
    this.#readFields = read;
    const controls = [
      trial && button("Try on recent hooks", () => this.#show(trial)),
      remove && button("Remove sink", () => remove(this)),
    ];
    const legend = h("legend", {}, remove ? `Sink of type ${settings.type}` : `Sink ${settings.name}`);
    this.element = h(
      "fieldset",
      {},
      legend,
      common,
      h("div", { class: "row wide" }, controls),
      this.#result,
      remove && rare,
    );
    let timer = 0;
    this.element.addEventListener("input", () => {
      clearTimeout(timer);
      if (trial && this.#trials) timer = setTimeout(() => this.#show(trial), TYPING_MS);
    });
  }

  /** @returns {Settings} */
  read() {
    const sink = this.#readFields();
    const keepsState = this.#state?.sink === nameOfSink(sink) && this.#state.paused === isPaused(sink);
    return keepsState && this.#state?.paused !== isPaused(this.#settings)
      ? { ...sink, paused: this.#settings.paused }
      : sink;
  }

  /** The pause or resume that the form asks for, if any. */
  pauseChanges() {
    const fields = this.#readFields();
    const [sink, paused] = [nameOfSink(fields), isPaused(fields)];
    return this.#state?.sink === sink && this.#state.paused !== paused ? [{ sink, paused }] : [];
  }

  /**
   * Enters the pause or resume that an earlier form has asked for.
   * @param {import("./source-change.js").PauseChange[]} changes
   */
  enterPause(changes) {
    const change = changes.find(({ sink }) => sink === this.#state?.sink);
    const control = this.element.querySelector("[name=paused]");
    if (change && control instanceof HTMLSelectElement) control.value = String(change.paused);
  }

  /** The fields that must be entered again, because the node keeps a hidden value under the name of its sink. */
  lostFields() {
    const isRenamed = this.#state && this.#state.sink !== nameOfSink(this.#readFields());
    const controls = /** @type {HTMLElement[]} */ ([...this.element.querySelectorAll("input, textarea")]);
    return isRenamed ? controls.filter((control) => isHidden(control) && !control.closest("[hidden]")) : [];
  }

  /** @param {(sink: Settings) => Promise<Child>} trial */
  async #show(trial) {
    const own = ++this.#trials;
    const content = await Promise.resolve()
      .then(() => trial(this.read()))
      .catch((error) => notice("bad", messageOf(error).replace("sinks[0].", "")));
    if (own === this.#trials) fill(this.#result, content);
  }
}
