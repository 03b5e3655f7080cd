// The sources of all tenants with their traffic, and one source with its sinks and settings.

import { ApiError, get, path } from "../api.js";
import { balance, countCharts, eventsHref, periodChoice } from "../balance.js";
import { dayOf, rowOf, watchCounts } from "../counts.js";
import { h } from "../dom.js";
import { Filters } from "../filters.js";
import { flatten, fullName, number, words } from "../format.js";
import { PagedList, pagesOf } from "../list.js";
import { deleteSource } from "../source-change.js";
import { sendTestEvent } from "../test-event.js";
import {
  button,
  buttonLink,
  card,
  code,
  copyable,
  facts,
  heading,
  link,
  messageOf,
  notice,
  pairs,
  showDialog,
  small,
  table,
} from "../widgets.js";
import { fleetSinks, sinkColumns } from "./sinks.js";

/**
 * The shortest path of a source. Only a source of the file has one without the tenant.
 * @param {Pick<Source, "managed" | "tenant" | "ingest_path">} source
 */
function pathOf({ managed, tenant, ingest_path }) {
  return !managed && tenant === "default" ? ingest_path.replace("/default/", "/") : ingest_path;
}

/**
 * The reasons for which a source refused requests in the last hour.
 * @param {Api["Traffic"]} traffic
 * @param {Names} names
 */
function refusalsOf({ items }, names) {
  const reasons = Object.entries(items.find((item) => fullName(item) === fullName(names))?.refused ?? {});
  return reasons.map(([reason, count]) => `${number(count)} ${words(reason)}`).join(", ");
}

/** @param {Status} status */
function unknownPaths({ refusals }) {
  /** @type {Column<Status["refusals"]["unknown_paths"][number]>[]} */
  const columns = [
    ["Path", (item) => code(item.path)],
    ["Requests", (item) => number(item.requests)],
  ];
  return refusals.unknown_paths.length > 0 && card("Hooks that got 404", table(refusals.unknown_paths, columns, ""));
}

/**
 * @param {Context} context
 * @returns {Promise<boolean>}
 */
async function canEdit({ isAdmin }) {
  return isAdmin && /** @type {Api["Providers"]} */ (await get("providers")).writable;
}

/** @type {Page} */
export async function sources(context) {
  const filters = new Filters("sources", context, ["tenant"]);
  let { status } = context;
  /** @type {Api["Traffic"]} */
  let traffic;
  /** @type {Api["Report"] | null} */
  let report;
  /** @type {(names: Source, member: "accepted" | "refused", filter: Query) => Child} */
  const count = ({ tenant, source }, member, filter) => {
    const value = report && (rowOf(report, { tenant, source })?.requests[member] ?? 0);
    if (!report || !value || !status.history) return number(value);
    return h("a", { href: eventsHref(report, { tenant, source, ...filter }) }, number(value));
  };
  /** @type {Column<Source>[]} */
  const counts = status.store
    ? [
        ["Accepted, last day", (item) => count(item, "accepted", { outcome: "accepted" })],
        ["Refused, last day", (item) => count(item, "refused", { state: "refused" })],
      ]
    : [
        [
          "Accepted, last hour",
          (item) => number(traffic.items.find((own) => fullName(own) === fullName(item))?.accepted ?? 0),
        ],
      ];
  /** @type {(cursor?: string) => Promise<Paged<Source>>} */
  const load = pagesOf("sources", filters.values);
  /** @type {PagedList<Source>} */
  const list = new PagedList({
    load: async (cursor) => {
      [status, traffic] = [await get("status"), await get("traffic")];
      const page = await load(cursor);
      // Unknown counts are shown as a dash.
      report = status.store && (await dayOf(filters.values, page.items).catch(() => null));
      return page;
    },
    columns: [
      [
        "Source",
        ({ tenant, source, managed }) => [
          h("span", { class: "long" }, link("source", { tenant, source }, fullName({ tenant, source }))),
          small(managed ? "managed" : "in the configuration file"),
        ],
      ],
      ["Path", (item) => h("span", { class: "long" }, code(pathOf(item)))],
      ["Sinks", (item) => h("span", { class: "long" }, item.sinks.join(", "))],
      ...counts,
      ["Recent refusals", (item) => refusalsOf(traffic, item)],
    ],
    whenEmpty: filters.isSet ? "This tenant has no sources." : "No sources are configured.",
  });
  const create = (await canEdit(context)) && buttonLink("edit-source", filters.values, "New source");
  const title = heading("Sources", "The endpoints that providers send hooks to.", create);
  return [title, filters.element, await list.show(), unknownPaths(status)];
}

/**
 * Shows the whole URLs of the HTTP sinks of a source.
 * @param {Names} names
 */
async function revealUrls(names) {
  /** @type {Api["Source"]} */
  const { sinks } = await get(path("tenants", names.tenant, "sources", names.source), { reveal: true });
  const urls = sinks.flatMap(({ sink, url }) => (url ? [[sink, url]] : []));
  await showDialog("Sink URLs", (close) => [pairs(urls), button("Close", () => close(), { autofocus: true })]);
}

/**
 * A listener on all addresses is reached at the host of the console.
 * @param {string} url
 */
const reachable = (url) => url.replace(/\/\/(0\.0\.0\.0|\[::\]):/, `//${location.hostname}:`);

/**
 * @param {Api["Source"]} view
 * @param {string} refusals
 */
function addresses({ urls, settings, ingest_path }, refusals) {
  const publicUrl = /** @type {Settings} */ (settings).public_url ?? urls?.public;
  const queues = Object.entries(urls?.queues ?? {}).map(([sink, url]) => [
    `Queue of ${sink}`,
    copyable(`queue URL of ${sink}`, reachable(url)),
  ]);
  const values = {
    "Source URL": [
      copyable("source URL", String(publicUrl ?? reachable(urls?.ingest ?? ingest_path))),
      !publicUrl &&
        small(["This is the listener's address. To show the public one, set ", code("http.public_url"), "."]),
    ],
    ...Object.fromEntries(queues),
    "Recent refusals": refusals,
  };
  return h("section", { class: "card addresses", "aria-label": "Addresses" }, facts(values));
}

/** @param {Api["Source"]} view */
function settingsCards({ definition, settings, revision, sinks: states }) {
  const entries = flatten(definition ?? settings);
  const ofSinks = states.map(({ sink }, index) => {
    const prefix = `sinks[${index}].`;
    const own = entries.filter(([key]) => key.startsWith(prefix) && key !== `${prefix}name`);
    return card(`Settings of the sink ${sink}`, pairs(own.map(([key, value]) => [key.slice(prefix.length), value])));
  });
  const ofSource = pairs(entries.filter(([key]) => !key.startsWith("sinks[")));
  return h(
    "div",
    { class: "grid pair" },
    card("Settings of the source", ofSource, !!revision && small(`Revision ${revision}`)),
    ofSinks,
  );
}

/** @type {Page} */
export async function source(context) {
  const names = { tenant: context.params.tenant, source: context.params.source };
  const isWritable = await canEdit(context);
  const readCounts = watchCounts(context, names);
  return context.live(async (status) => {
    /** @type {Api["Source"] | null} */
    const view = await get(path("tenants", names.tenant, "sources", names.source)).catch((error) => {
      if (error instanceof ApiError && error.code === "unknown_source") return null;
      throw error;
    });
    if (!view) {
      const text = ["This source does not exist, or has been deleted. ", link("sources", {}, "View sources")];
      return [heading(fullName(names), null), notice("info", text)];
    }
    const refusals = refusalsOf(await get("traffic"), names);
    const result = status.store && (await readCounts(status).catch(messageOf));
    const counts = typeof result === "string" ? null : result;
    // Only the status counts retries and dead letters.
    const counted = fleetSinks(status);
    const items = view.sinks.map((sink) => counted.find((other) => fullName(other) === fullName(sink)) ?? sink);
    const hasUrls = context.isAdmin && view.sinks.some(({ type }) => type === "http");
    const reveal = hasUrls && button("Show URLs", () => revealUrls(names));
    const actions = [
      context.canAct && button("Send test event…", () => sendTestEvent(context, view)),
      status.store && buttonLink(status.history ? "events" : "activity", names, "View hooks"),
      context.isAdmin && !view.managed && status.history && buttonLink("edit-source", names, "Try a transform"),
      isWritable &&
        view.managed && [
          buttonLink("edit-source", names, "Edit"),
          button("Delete…", () => deleteSource(context, names), { class: "bad" }),
        ],
    ];
    return [
      heading(fullName(names), null, actions),
      addresses(view, refusals),
      typeof result === "string" && notice("warn", "The counts are not available.", result),
      counts && [periodChoice("source", context.params), balance(context, status, names, counts.report)],
      card("Sinks", table(items, sinkColumns(context, counts?.report), "This source has no sinks."), reveal),
      counts && h("div", { class: "charts" }, countCharts(status, names, counts)),
      !view.managed && commandsCard(names),
      settingsCards(view),
    ];
  });
}

/**
 * The admin API cannot change a source of the file.
 * @param {{ tenant: string, source: string }} names
 */
function commandsCard({ tenant, source }) {
  const tasks = [
    ["Change a URL", "set-url", "--sink NAME --to URL"],
    ["Add a sink", "add-sink", "--sink NAME --to URL"],
    ["Remove a sink", "remove-sink", "--sink NAME"],
    ["Add a secret", "rotate-secret", ""],
    ["Remove the old secret", "rotate-secret", "--finish"],
    ["Export", "show", "--export"],
    ["Delete", "delete", ""],
  ];
  const commands = tasks.map(([task, command, options]) => {
    const line = `sudo ankusa source ${command} --tenant=${tenant} --source=${source} ${options}`;
    return [task, code(line.trim())];
  });
  const note = h(
    "p",
    { class: "padded" },
    "This source is in the configuration file. Run these commands on the node's host.",
  );
  return card("Change this source", [note, facts(Object.fromEntries(commands))]);
}
