// The application shell: sign-in, routing, the status poll and keyboard shortcuts.

import { ApiError, client, get, getToken, scope, send, setToken } from "./api.js";
import { byId, fill, h, patch } from "./dom.js";
import { localTime, number, zone } from "./format.js";
import { audit } from "./pages/audit.js";
import { backups } from "./pages/backups.js";
import { deadLetters } from "./pages/dead-letters.js";
import { editSource } from "./pages/edit-source.js";
import { events } from "./pages/events.js";
import { fleet } from "./pages/fleet.js";
import { hook } from "./pages/hook.js";
import { activity, search, waiting } from "./pages/hooks.js";
import { overview, stateOf } from "./pages/overview.js";
import { quarantine } from "./pages/quarantine.js";
import { replays } from "./pages/replays.js";
import { sinks } from "./pages/sinks.js";
import { source, sources } from "./pages/sources.js";
import { shareToken, signOut, useLink } from "./session.js";
import {
  badge,
  button,
  confirmAction,
  field,
  form,
  heading,
  href,
  messageOf,
  navigate,
  notice,
  pairs,
  row,
  showDialog,
  toast,
} from "./widgets.js";

const POLL_MS = 2000;
const LINK = "#link=";
const THEME_KEY = "ankusa.theme";
const DRAFT_KEPT =
  "Your unsaved changes are kept in this tab. To return to them, enter a token here, or open a sign-in link in this tab.";
const SESSION_ENDED =
  "The node no longer accepts this sign-in. A session from a link ends after 12 hours, when the node restarts, " +
  "and when its credential changes. Sign in again to return to this page.";

/** @type {Record<string, (status: Status) => unknown>} */
const FEATURES = {
  store: (status) => status.store,
  history: (status) => status.history,
  backup: (status) => status.backup,
  fleet: (status) => !status.tenants && (status.nodes ?? scope.node),
};

/**
 * Pages with a `key` are in the menu, unless the feature that they need is off. `g` and that key opens them.
 * @type {{ path: string, title: string, page: Page, key?: string, needs?: string, count?: keyof Status["queue"] }[]}
 */
const ROUTES = [
  { path: "", title: "Overview", page: overview, key: "o" },
  { path: "events", title: "Events", page: events, key: "e", needs: "history" },
  { path: "sources", title: "Sources", page: sources, key: "s" },
  { path: "sinks", title: "Sinks", page: sinks, key: "k" },
  { path: "activity", title: "Activity", page: activity, key: "a", needs: "store" },
  { path: "waiting", title: "Waiting", page: waiting, key: "w", needs: "store", count: "waiting" },
  { path: "dead-letters", title: "Dead letters", page: deadLetters, key: "d", needs: "store", count: "dead" },
  { path: "quarantine", title: "Quarantine", page: quarantine, key: "q", needs: "store", count: "quarantined" },
  { path: "replays", title: "Replays", page: replays, key: "r", needs: "store" },
  { path: "fleet", title: "Fleet", page: fleet, key: "f", needs: "fleet" },
  { path: "backups", title: "Backups", page: backups, key: "b", needs: "backup" },
  { path: "audit", title: "Audit log", page: audit, key: "l", needs: "store" },
  { path: "search", title: "Search", page: search },
  { path: "source", title: "Source", page: source },
  { path: "edit-source", title: "Edit source", page: editSource },
  { path: "hook", title: "Hook", page: hook },
];

const main = byId("page");
const query = /** @type {HTMLInputElement} */ (byId("query"));
const nodeChoice = /** @type {HTMLSelectElement} */ (byId("scope-node"));
const tenantChoice = /** @type {HTMLSelectElement} */ (byId("scope-tenant"));
/**
 * The nodes that are missing from the last response of each route that the current page has called.
 * @type {Map<string, Api["Unanswered"][]>}
 */
const missing = new Map();
/**
 * Undefined until the node has accepted the user.
 * @type {{ access: Access, status: Status } | undefined}
 */
let session;
let isSigningIn = false;
let polls = 0;
/** What the open page has registered. Each navigation replaces it. */
let view = newView();
/**
 * A page with unsaved changes that a sign-in has interrupted. It can have secrets, so it is kept only in memory.
 * @type {{ view: typeof view, nodes: Node[] } | undefined}
 */
let draft;

/** @param {string} [owner] who has opened the page, and for which tenant */
function newView(owner) {
  return {
    owner,
    address: location.hash,
    /** @type {((status: Status) => Promise<void>)[]} */
    regions: [],
    /** @type {(() => unknown)[]} */
    listeners: [],
    actions: 0,
    /** @type {() => boolean} */
    hasChanges: () => false,
  };
}

/** Keeps the open page if it has unsaved changes. Call it before the page is replaced without asking. */
function keepDraft() {
  if (view.hasChanges()) draft = { view, nodes: [...main.childNodes] };
}

/** @param {Access} access */
const ownerOf = ({ actor, role }) => JSON.stringify([actor, role, scope.tenant]);

function currentRoute() {
  const [path, ...rest] = location.hash.slice(2).split("?");
  const { as, ...params } = Object.fromEntries(new URLSearchParams(rest.join("?")));
  return { route: ROUTES.find((route) => route.path === path) ?? ROUTES[0], params, as };
}

/**
 * Replaces the open page by one that has registered nothing yet, and returns its context.
 * @param {{ access: Access, status: Status }} session
 * @param {Record<string, string>} params
 * @returns {Context}
 */
function openView({ access, status }, params) {
  const own = (view = newView(ownerOf(access)));
  const canAct = access.access === "admin" && status.store !== null;
  const fixed = { node: scope.node, tenant: scope.tenant };
  return {
    params,
    status,
    canAct,
    isAdmin: canAct && access.role === "admin",
    scope: fixed,
    ...client(fixed),
    isOpen: () => view === own,
    async live(render) {
      const region = h("div", { class: "live" }, await render(status));
      let renders = 0;
      own.regions.push(async (latest) => {
        const turn = ++renders;
        const content = await render(latest);
        if (turn === renders) patch(region, content);
      });
      return region;
    },
    refresh,
    onAction: (listener) => own.listeners.push(listener),
    onPoll: (listener) => own.regions.push(async (latest) => void listener(latest)),
    actionCount: () => own.actions,
    guard: (hasChanges) => (own.hasChanges = hasChanges),
  };
}

async function showPage() {
  if (!session) return;
  const { access, status } = session;
  if (tenantOf(access) !== scope.tenant) return restart();
  const { route, params } = currentRoute();
  if (scope.hasTenants) history.replaceState(null, "", href(route.path, params));
  const context = openView(session, params);
  const kept = draft?.view.owner === view.owner && draft?.view.address === view.address ? draft : undefined;
  draft = undefined;
  document.title = `${route.title} · ${status.instance} · ankusa`;
  document.querySelector("dialog")?.close();
  fill(byId("toast"), null);
  missing.clear();
  showMissing("GET status", status.scope?.unanswered ?? []);
  showMenu(status);
  byId("nav").querySelector("[aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" });
  main.focus({ preventScroll: true });
  if (kept) {
    view = kept.view;
    main.ariaBusy = null;
    return fill(main, kept.nodes);
  }
  main.ariaBusy = "true";
  const content = await Promise.resolve(context)
    .then(route.page)
    .catch((error) => [
      heading(route.title, null),
      notice("bad", messageOf(error)),
      h("p", {}, button("Retry", showPage)),
    ]);
  if (!context.isOpen()) return;
  fill(main, content);
  main.ariaBusy = null;
  scrollTo(0, 0);
}

/** @param {Status} status */
function menuOf(status) {
  return ROUTES.filter(({ key, needs }) => key && (!needs || FEATURES[needs](status)));
}

/** @param {Status} status */
function showMenu(status) {
  const [current, { queue }] = [currentRoute().route.path, status];
  const links = menuOf(status).map(({ path, title, key, count }) =>
    h(
      "a",
      { href: href(path), title: `Shortcut: g, then ${key}`, "aria-current": path === current && "page" },
      title,
      count && queue[count] > 0 && h("span", { class: "badge" }, number(queue[count])),
    ),
  );
  patch(byId("nav"), links);
}

/** @param {string} state */
function showNode(state) {
  if (!session) return;
  const { access, status } = session;
  patch(byId("node"), [
    h("strong", {}, status.nodes && status.nodes.length > 1 ? `${status.nodes.length} nodes` : status.instance),
    h("span", { class: "muted" }, `v${status.version}`),
    h("span", { class: "muted" }, `Times in ${zone()}`),
    badge(state),
    access.access === "read" && badge("read-only"),
    access.token_required && h("span", { class: "muted" }, `${access.actor} (${access.role})`),
    getToken() && button("Sign out", leave),
  ]);
}

/** @type {typeof scope.onMerged} */
function showMissing(route, unanswered) {
  missing.set(route, unanswered);
  const reasons = new Map([...missing.values()].flat().map(({ node, reason }) => [node, reason]));
  const text = `What you see or change here does not cover ${[...reasons.keys()].join(", ")}.`;
  const detail = [...reasons].map(([node, reason]) => `${node}: ${reason}.`).join(" ");
  patch(byId("partial"), reasons.size > 0 && notice("warn", text, detail));
}

/**
 * Offers the nodes that a status of the fleet names.
 * @param {Status} status
 */
function showScope({ scope: covered }) {
  if (scope.node) return;
  byId("scope").hidden = !covered;
  const ids = covered ? [...covered.answered, ...covered.unanswered.map(({ node }) => node)].sort() : [];
  patch(nodeChoice, [h("option", { value: "" }, "All nodes"), ids.map((id) => h("option", { value: id }, id))]);
}

/**
 * The tenant that a limited credential acts for: the one in the address, or else the last one.
 * @param {Access} access
 */
function tenantOf({ tenants }) {
  const { as, params } = currentRoute();
  return [as, params.tenant, scope.tenant].find((name) => tenants?.includes(name)) ?? tenants?.[0] ?? "";
}

/**
 * Offers the tenants of a limited credential. The console shows one at a time.
 * @param {Access} [access]
 */
function showTenants(access) {
  const tenants = access?.tenants ?? [];
  scope.hasTenants = tenants.length > 1;
  scope.tenant = access ? tenantOf(access) : "";
  byId("tenants").hidden = !scope.hasTenants;
  fill(
    tenantChoice,
    tenants.map((name) => h("option", { value: name }, name)),
  );
  tenantChoice.value = scope.tenant;
}

/** Loads everything again, for another scope or user. */
function restart() {
  keepDraft();
  // The page must not keep the previous data, even if the node does not answer.
  [session, view, isSigningIn] = [undefined, newView(), false];
  document.querySelector("dialog")?.close();
  for (const element of [main, byId("partial")]) fill(element, null);
  return poll();
}

/** Asks before unsaved changes are dropped. */
async function mayLeave() {
  const hasChanges = view.hasChanges() || draft;
  if (hasChanges && !(await confirmAction("Discard", "the changes", "They have not been saved.", "bad"))) return false;
  dropChanges();
  return true;
}

function dropChanges() {
  view.hasChanges = () => false;
  draft = undefined;
}

async function changeNode() {
  const node = nodeChoice.value;
  if (await mayLeave()) {
    scope.node = node;
    await restart();
  } else {
    nodeChoice.value = scope.node;
  }
}

function changeTenant() {
  const [{ route, params }, as] = [currentRoute(), tenantChoice.value];
  // The choice follows the address, which the user may yet decline to leave.
  tenantChoice.value = scope.tenant;
  // The names in the address belong to the previous tenant.
  const query = route.key && { ...params, tenant: null, source: null, sink: null };
  navigate(query ? route.path : "", { ...query, as });
}

/** @param {HashChangeEvent} event */
async function changeAddress({ oldURL }) {
  const [target, previous] = [location.hash, new URL(oldURL || location.href).hash];
  if (target.startsWith(LINK)) {
    await openLink(previous);
  } else if (view.hasChanges() || draft) {
    history.replaceState(null, "", previous);
    if (await mayLeave()) navigateTo(target);
  } else {
    await showPage();
  }
}

/** @param {string} hash */
function navigateTo(hash) {
  if (location.hash === hash) showPage();
  else location.hash = hash;
}

async function leave() {
  if (!(await mayLeave())) return;
  const ended = signOut();
  showSignIn();
  await ended;
}

/**
 * Forgets the token and the node's data, and asks for a token.
 * @param {string | false} [reason]
 */
function showSignIn(reason) {
  keepDraft();
  setToken(null);
  [session, view, isSigningIn] = [undefined, newView(), true];
  polls += 1;
  document.querySelector("dialog")?.close();
  for (const id of ["nav", "node", "connection", "partial", "toast"]) fill(byId(id), null);
  byId("search").hidden = byId("scope").hidden = true;
  scope.node = nodeChoice.value = "";
  showTenants();
  const input = field("Token", { name: "token", type: "password", required: true, size: 30 });
  const signIn = form(input, "Sign in", async ({ token = "" }) => {
    if (!/^[!-~]+$/.test(token)) throw new Error("A token has only ASCII characters and no spaces.");
    await send("GET", "access", undefined, { token });
    setToken(token);
    await restart();
  });
  const notes = [reason && notice("warn", reason), draft && notice("info", DRAFT_KEPT)];
  const help = ["Run ", h("code", {}, "ankusa console"), " for a sign-in link, or enter a token."];
  fill(main, h("div", { class: "card sign-in" }, heading("Sign in", help), notes, signIn));
  main.ariaBusy = null;
  input.control?.focus();
}

/**
 * Signs in with the link in the address, and replaces it with the address of a page.
 * @param {string} page
 */
async function openLink(page) {
  const token = location.hash.slice(LINK.length);
  history.replaceState(null, "", page || "#/");
  const failure = await useLink(token).then(() => null, messageOf);
  if (!failure || !session) await restart();
  if (failure && isSigningIn) showSignIn(failure);
  else if (failure) toast(session ? `${failure} You are still signed in.` : failure, "warn");
}

/** @type {Context["refresh"]} */
async function refresh() {
  view.actions += 1;
  const updates = view.listeners.map((listener) => listener());
  await Promise.all([...updates, poll()]);
}

async function poll() {
  if (isSigningIn) return;
  const turn = ++polls;
  try {
    /** @type {Access} */
    const access = await get("access");
    if (turn !== polls) return;
    // A reload of the configuration can change the role or the tenants of the credential.
    const isChanged = !!session && JSON.stringify(access) !== JSON.stringify(session.access);
    const isFirst = !session || isChanged;
    if (isFirst) showTenants(access);
    /** @type {Status} */
    const status = await get("status");
    if (turn !== polls) return;
    session = { access, status };
    showScope(status);
    showMenu(status);
    showNode(stateOf(status));
    byId("search").hidden = !status.store;
    if (isChanged) keepDraft();
    await (isFirst ? showPage() : Promise.all(view.regions.map((update) => update(status))));
    if (isChanged) toast(`Your access has changed. Your role is ${access.role}.`, "info");
    fill(byId("connection"), null);
  } catch (error) {
    if (turn !== polls) return;
    if (error instanceof ApiError && error.status === 401) return showSignIn(!!getToken() && SESSION_ENDED);
    if (error instanceof ApiError && (error.status === 0 || error.status >= 500)) showNode("unreachable");
    const age = session ? `The last status is from ${localTime(session.status.now)}. ` : "";
    patch(byId("connection"), notice("bad", messageOf(error), `${age}Retrying.`));
  }
}

async function keepPolling() {
  if (!document.hidden || !session) await poll();
  setTimeout(keepPolling, POLL_MS);
}

function showShortcuts() {
  const pages = session ? menuOf(session.status).map(({ key, title }) => [`g ${key}`, title]) : [];
  const keys = [["/", "Find a hook"], ...pages, ["↑ ↓ Space", "Select rows"], ["?", "This list"]];
  return showDialog("Keyboard shortcuts", (close) => [pairs(keys), row(button("Close", () => close()))]);
}

function bindShortcuts() {
  let previous = "";
  addEventListener("keydown", (event) => {
    const isTyping = document.activeElement?.closest("input:not([type=checkbox]), select, textarea, dialog");
    if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
    const route = previous === "g" && ROUTES.find(({ key }) => key === event.key);
    previous = event.key;
    if (route) navigate(route.path, {});
    if (event.key === "?") showShortcuts();
    if (event.key === "/") {
      event.preventDefault();
      query.focus();
      query.select();
    }
  });
}

function bindTheme() {
  const select = /** @type {HTMLSelectElement} */ (byId("theme"));
  const { dataset } = document.documentElement;
  dataset.theme = select.value = localStorage.getItem(THEME_KEY) ?? "system";
  select.addEventListener("change", () => {
    dataset.theme = select.value;
    localStorage.setItem(THEME_KEY, select.value);
  });
}

byId("skip").addEventListener("click", () => main.focus());
byId("shortcuts").addEventListener("click", showShortcuts);
byId("search").addEventListener("submit", (event) => {
  event.preventDefault();
  navigate("search", { id: query.value.trim() });
  query.value = "";
});
nodeChoice.addEventListener("change", changeNode);
tenantChoice.addEventListener("change", changeTenant);
scope.onMerged = showMissing;
addEventListener("hashchange", changeAddress);
addEventListener("beforeunload", (event) => (view.hasChanges() || draft) && event.preventDefault());
bindShortcuts();
bindTheme();
if (location.hash.startsWith(LINK)) await openLink("");
shareToken({
  onToken: restart,
  onSignOut() {
    dropChanges();
    showSignIn("You have signed out in another tab.");
  },
});
keepPolling();
