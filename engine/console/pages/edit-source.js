// The form that creates or edits a managed source. The node supplies the presets and validates the settings.

import { ApiError, NAME, NAME_RULE, get, path } from "../api.js";
import { fill, h } from "../dom.js";
import { markInvalid, showBesideField } from "../field-errors.js";
import { fullName, words } from "../format.js";
import { SecretRows } from "../secrets.js";
import { SinkEditor } from "../sink-editor.js";
import { saveSource } from "../source-change.js";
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
} from "../widgets.js";

/** The controls of the form that are not settings. */
const NOT_SAVED = ["sample", "new_type"];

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

/** @type {Page} */
export async function editSource(context) {
  const { params, isAdmin, status, scope } = context;
  /** @type {Api["Providers"]} */
  const providers = await get("providers");
  /** @type {Api["Source"] | null} */
  const old = params.source ? await get(path("tenants", params.tenant, "sources", params.source)) : null;
  if (isAdmin && old && !old.managed) return fileSourceTrial(old, providers.sink_keys);
  const title = old ? `Edit ${fullName(old)}` : "New source";
  const obstacle =
    (!isAdmin && "Changes require admin.token or the role admin.") ||
    (!providers.writable && "Set source_store.type to persistent to create and change sources here.");
  if (obstacle) return [heading(title, null), notice("info", obstacle)];

  /** @type {Settings} */
  const { sinks, ...settings } = old?.definition ?? {};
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
    editors.add(editor);
    return list.appendChild(editor.element);
  };
  (Array.isArray(sinks) ? sinks : [{ type: "http", name: "app" }]).forEach((sink, at) => addSink(sink, old?.sinks[at]));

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
      if (!(error instanceof ApiError && showBesideField(element, error))) throw error;
    }
  });
  const contents = () => JSON.stringify([...new FormData(element)].filter(([key]) => !NOT_SAVED.includes(key)));
  let saved = contents();
  context.guard(() => contents() !== saved);
  element.className = "editor";
  const help = old
    ? "A hidden value that you do not change keeps its stored secret."
    : "It accepts hooks as soon as it is created.";
  return [heading(title, help, link(old ? "source" : "sources", old ? names() : {}, "Cancel")), element];
}
