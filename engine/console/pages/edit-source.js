// The form that creates or edits a managed source. The node supplies the presets and validates the settings.

import { ApiError, NAME, NAME_RULE, get, path } from "../api.js";
import { fill, h } from "../dom.js";
import { markInvalid, showBesideField } from "../field-errors.js";
import { fullName, words } from "../format.js";
import { SecretRows } from "../secrets.js";
import { SinkEditor } from "../sink-editor.js";
import { nameOfSink, saveSource } from "../source-change.js";
import { mergeSettings } from "../source-merge.js";
import { trySink } from "../trial.js";
import {
  button,
  card,
  form,
  heading,
  input,
  labelled,
  link,
  markdown,
  navigate,
  notice,
  row,
  select,
  small,
  toast,
} from "../widgets.js";

/** The controls of the form that are not settings. */
const NOT_SAVED = ["sample", "new_type"];
/** The errors of a save that mean that somebody else has changed or deleted the source. */
const CONFLICTS = ["revision_changed", "concurrent_change", "unknown_source"];

/**
 * Removes a text from the settings and returns it. A value of another type stays, and is edited as JSON.
 * @param {Settings} settings
 * @param {string} key
 */
function take(settings, key) {
  const value = settings[key];
  if (typeof value !== "string") return undefined;
  Reflect.deleteProperty(settings, key);
  return value;
}

/**
 * The same for a list of texts, which are separated by commas. Adds its key to `lists`.
 * @param {Settings} settings
 * @param {string} key
 * @param {Set<string>} lists
 */
function takeList(settings, key, lists) {
  const value = settings[key];
  if (!Array.isArray(value) || !value.every((item) => typeof item === "string" && !item.includes(",")))
    return undefined;
  Reflect.deleteProperty(settings, key);
  lists.add(key);
  return value.join(", ");
}

/**
 * The same for a secret, which may be a list.
 * @param {Settings} settings
 * @param {string} key
 */
function takeSecrets(settings, key) {
  const value = settings[key];
  Reflect.deleteProperty(settings, key);
  return value;
}

/**
 * The values of the controls that are not empty, by name.
 * @param {(HTMLInputElement | HTMLSelectElement | SecretRows)[]} controls
 */
function valuesOf(controls) {
  const entries = controls.map((control) => [
    control.name,
    control instanceof SecretRows ? control.value : control.value.trim(),
  ]);
  return Object.fromEntries(entries.filter(([, value]) => value));
}

/**
 * An editor for the settings that have no field.
 * @param {string} label
 * @param {Settings} settings
 */
function otherSettings(label, settings) {
  const open = Object.keys(settings).length > 0;
  const area = h("textarea", { name: "other", "aria-label": label, rows: 5, spellcheck: "false" });
  area.value = open ? JSON.stringify(settings, null, 2) : "";
  const help = small("A JSON object with any other keys of the configuration file.");
  return {
    element: h("details", { class: "wide", open }, h("summary", {}, label), area, help),
    /** @returns {Settings} */
    read() {
      let value;
      try {
        value = JSON.parse(area.value.trim() || "{}");
      } catch (cause) {
        throw new Error(`${label}: ${String(cause)}`, { cause });
      }
      if (value?.constructor !== Object) throw new Error(`${label} must be a JSON object.`);
      return value;
    },
  };
}

/**
 * The choice of a preset, and the fields of its parameters.
 * @param {Api["Provider"][]} providers
 * @param {Settings} settings
 */
function providerEditor(providers, settings) {
  /** @type {[string, string][]} */
  const options = providers.map(({ name }) => [name, name]);
  const choice = select(
    "provider",
    [["", "None: set verify in other settings"], ...options],
    take(settings, "provider"),
  );
  const parameters = () => providers.find(({ name }) => name === choice.value)?.parameters ?? [];
  /** A value is kept when the preset changes. */
  const controls = new Map();
  /** @type {Set<string>} The parameters that are stored as a list. */
  const lists = new Set();
  const fields = h("div", { class: "live" });
  const show = () =>
    fill(
      fields,
      parameters().map(({ key, secret, description }) => {
        const sentence = description.replace(/^With `provider.*?`: (.)/, (_, first) => first.toUpperCase());
        const help = markdown(sentence);
        const label = key[0].toUpperCase() + words(key).slice(1);
        const create = () =>
          secret
            ? new SecretRows(label, key, takeSecrets(settings, key), { help, canRotate: key === "secret" })
            : input({ name: key, value: takeList(settings, key, lists) ?? take(settings, key) });
        const control = controls.get(key) ?? create();
        controls.set(key, control);
        return secret ? control.element : labelled(label, control, help);
      }),
    );
  choice.addEventListener("change", show);
  show();
  return {
    element: [labelled("Provider", choice), fields],
    read() {
      const values = valuesOf([choice, ...parameters().map(({ key }) => controls.get(key))]);
      for (const key of lists) if (values[key]) values[key] = values[key].split(/\s*,\s*/).filter(Boolean);
      return values;
    },
  };
}

/**
 * The expressions of a source of the file, which can be tried but not saved.
 * @param {Api["Source"]} view
 * @param {Api["SinkKey"][]} keys
 */
function fileSourceTrial({ tenant, source, settings, sinks: states }, keys) {
  const { sinks, dedupe, event_type, group_by, split } = /** @type {Settings} */ (settings);
  const draft = { name: source, verify: { type: "none" }, dedupe, event_type, group_by, split };
  /** @param {Settings} sink */
  const trial = (sink) => trySink({ tenant, source }, draft, sink, "Send it a test event.");
  const expressions = keys.filter(({ key }) => ["events", "when", "transform"].includes(key));
  const editors = /** @type {Settings[]} */ (sinks).map(({ events, when, transform }, index) => {
    const sink = { type: "log", name: states[index].sink, events, when, transform };
    return new SinkEditor(expressions, sink, null, trial).element;
  });
  const help = "Nothing is sent or saved. To keep a change, copy it into the configuration file and reload.";
  return [heading(`Try a transform on ${fullName({ tenant, source })}`, help), card("Sinks", editors)];
}

/** @typedef {{ settings: Settings, pauses: import("../source-change.js").PauseChange[] }} Draft */

/** @param {Api["Source"] | null} old */
const titleOf = (old) => (old ? `Edit ${fullName(old)}` : "New source");

/** @type {Page} */
export async function editSource(context) {
  const { params, isAdmin } = context;
  /** @type {Api["Providers"]} */
  const providers = await get("providers");
  /** @type {Api["Source"] | null} */
  const old = params.source ? await get(path("tenants", params.tenant, "sources", params.source)) : null;
  if (isAdmin && old && !old.managed) return fileSourceTrial(old, providers.sink_keys);
  const obstacle =
    (!isAdmin && "Changes require admin.token or the role admin.") ||
    (!providers.writable && "Set source_store.type to persistent to create and change sources here.");
  if (obstacle) return [heading(titleOf(old), null), notice("info", obstacle)];
  const page = h("div", { class: "live" });
  /** @type {(old: Api["Source"] | null, draft?: Draft) => void} */
  const show = (old, draft) => fill(page, sourceForm(context, providers, { old, draft, show }));
  show(old);
  return page;
}

/**
 * Reads the source again after a save has failed because of another change, and applies the typed changes to it.
 * @param {Context} context
 * @param {Api["Source"]} old
 * @param {Settings} typed
 */
async function rebase({ get }, old, typed) {
  /** @type {Api["Source"] | null} */
  const current = await get(path("tenants", old.tenant, "sources", old.source)).catch((error) => {
    if (error instanceof ApiError && error.code === "unknown_source") return null;
    throw error;
  });
  if (!current?.definition) {
    const text = "The source was deleted elsewhere, so nothing was saved. To create it again, enter its hidden values.";
    return { current: null, settings: typed, text };
  }
  const { settings, conflicts } = mergeSettings({ opened: old.definition ?? {}, typed, current: current.definition });
  const sentences = [
    "The source was changed elsewhere, so nothing was saved. The form now has that change and yours. Review it again.",
    conflicts.length > 0 && `Both have changed ${conflicts.join(", ")}, where the form keeps your value.`,
  ];
  return { current, settings, text: sentences.filter(Boolean).join(" ") };
}

/**
 * @param {Context} context
 * @param {Api["Providers"]} providers
 * @param {object} options
 * @param {Api["Source"] | null} options.old the stored source, which a save replaces
 * @param {Draft} [options.draft] what the fields have instead of its settings
 * @param {(old: Api["Source"] | null, draft: Draft) => void} options.show replaces this form
 */
function sourceForm(context, providers, { old, draft, show }) {
  const { params, status, scope } = context;
  /** @type {Settings} */
  const { sinks, ...settings } = draft?.settings ?? old?.definition ?? {};
  const fixed = { required: true, readonly: Boolean(old) };
  const tenant = input({ name: "tenant", value: scope.tenant || (params.tenant ?? "default"), ...fixed });
  tenant.readOnly ||= !!scope.tenant;
  const name = input({ name: "source", value: params.source, ...fixed });
  const names = () => ({ tenant: tenant.value.trim(), source: name.value.trim() });
  const provider = providerEditor(providers.items, settings);
  const publicUrl = input({ name: "public_url", value: take(settings, "public_url"), placeholder: "https://" });
  const other = otherSettings("Other settings of the source", settings);
  const readSource = () => ({ ...other.read(), ...provider.read(), ...valuesOf([publicUrl]) });

  const sampleName = input({ name: "sample", placeholder: "this source" });
  /** @param {Settings} sink */
  const trial = (sink) => {
    const source = sampleName.value.trim() || names().source;
    return trySink({ ...names(), source }, { ...readSource(), name: names().source || source }, sink);
  };
  /** @type {Set<SinkEditor>} */
  const editors = new Set();
  const list = h("div");
  const types = providers.sink_keys.find(({ key }) => key === "type")?.choices ?? [];
  const type = select(
    "new_type",
    types.map((word) => [word, word]),
  );
  const add = button("Add sink", () => addSink({ type: type.value }).querySelector("input")?.focus());
  /** @param {SinkEditor} editor */
  const removeSink = (editor) => {
    editors.delete(editor);
    editor.element.remove();
    add.focus();
  };
  /** @type {(sink: Settings, state?: Api["Sink"]) => HTMLElement} */
  const addSink = (sink, state) => {
    const editor = new SinkEditor(providers.sink_keys, sink, removeSink, status.history && trial, state);
    editor.enterPause(draft?.pauses ?? []);
    editors.add(editor);
    return list.appendChild(editor.element);
  };
  for (const sink of Array.isArray(sinks) ? sinks : [{ type: "http", name: "app" }]) {
    addSink(
      sink,
      old?.sinks.find((state) => state.sink === nameOfSink(sink)),
    );
  }

  const fields = [
    card(
      "Source",
      h(
        "fieldset",
        {},
        labelled("Tenant", tenant),
        labelled("Name", name),
        provider.element,
        labelled("Public URL", publicUrl, "The URL that the provider calls, if a proxy is in front of the node."),
        other.element,
      ),
    ),
    card(
      "Sinks",
      [list, row(h("label", { class: "check" }, "Sink type", type), add)],
      status.history && h("label", { class: "check" }, "Try with hooks of", sampleName),
    ),
  ];
  const element = form(fields, "Review…", async () => {
    for (const error of element.querySelectorAll(".field-error")) error.remove();
    for (const control of element.querySelectorAll("[aria-invalid]")) control.removeAttribute("aria-invalid");
    for (const control of [tenant, name]) if (!NAME.test(control.value.trim())) markInvalid(control, NAME_RULE);
    for (const control of [...editors].flatMap((editor) => editor.lostFields())) {
      markInvalid(control, "Enter this value again. A sink with a new name does not keep hidden values.");
    }
    if (element.querySelector("[aria-invalid]")) return;
    const all = { ...readSource(), sinks: [...editors].map((editor) => editor.read()) };
    const pauses = [...editors].flatMap((editor) => editor.pauseChanges());
    try {
      if (!(await saveSource(context, names(), all, old, pauses))) return;
      saved = contents();
      navigate("source", names());
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      if (error.code === "source_exists") return markInvalid(name, error.message);
      if (old && CONFLICTS.includes(String(error.code))) {
        const { current, settings, text } = await rebase(context, old, all);
        show(current, { settings, pauses });
        toast(text, "warn");
      } else if (!showBesideField(element, error)) {
        throw error;
      }
    }
  });
  const contents = () => JSON.stringify([...new FormData(element)].filter(([key]) => !NOT_SAVED.includes(key)));
  let saved = draft ? null : contents();
  context.guard(() => contents() !== saved);
  element.className = "editor";
  const help = old
    ? "A hidden value that you do not change keeps its stored secret."
    : "It accepts hooks as soon as it is created.";
  return [heading(titleOf(old), help, link(old ? "source" : "sources", old ? names() : {}, "Cancel")), element];
}
