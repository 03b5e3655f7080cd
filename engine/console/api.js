// The client of the admin API. The token is kept per tab and sent as a header, never as a cookie.

const TOKEN_KEY = "ankusa.token";
const TIMEOUT_MS = 30_000;
const CHANGED_ELSEWHERE = "The source was changed elsewhere, so nothing was done. Reload the page to see it.";

export const NAME = /^[\w-]{1,64}$/;
export const NAME_RULE = "A name has 1 to 64 letters, digits, _ or -.";

/** @type {Record<string, string>} */
const MESSAGES = {
  unauthorized: "The node did not accept the token.",
  forbidden_host: "Without admin.token, open the console by IP address or as localhost.",
  busy: "Another admin action is running. Try again.",
  core_unavailable: "A core of the node does not respond. Try again.",
  starting: "The node is still starting.",
  unknown_source: "No source has this name.",
  unknown_sink: "No sink has this name.",
  too_many_replays: "Too many replay jobs are active. Wait for one to finish, or cancel it.",
  archive_disabled: "No archive is configured.",
  history_disabled: "This node keeps no history on disk. See history.max_disk_bytes.",
  unknown_node: "The chosen node has left the fleet.",
  source_exists: "A source with this name exists.",
  revision_changed: CHANGED_ELSEWHERE,
  concurrent_change: CHANGED_ELSEWHERE,
};

/** Which nodes of a fleet, and which tenant, the requests cover. */
export const scope = {
  /** Empty for all nodes. */
  node: "",
  /** Empty unless the credential is limited to tenants. */
  tenant: "",
  /** Whether the credential has several tenants. */
  hasTenants: false,
  /**
   * Called for each response that merges several nodes.
   * @type {(route: string, unanswered: Api["Unanswered"][]) => void}
   */
  onMerged: () => undefined,
};

/** An error response, or status 0 for no response. */
export class ApiError extends Error {
  /**
   * The nodes of a fleet that the response covers and lacks.
   * @type {Api["Scope"] | undefined}
   */
  scope;

  /**
   * @param {number} status
   * @param {string} message
   * @param {string} [code]
   * @param {string} [key] the invalid setting
   */
  constructor(status, message, code, key) {
    super(message);
    this.status = status;
    this.code = code;
    this.key = key;
  }
}

export const getToken = () => sessionStorage.getItem(TOKEN_KEY);

/** @param {string | null} token */
export function setToken(token) {
  if (token) sessionStorage.setItem(TOKEN_KEY, token);
  else sessionStorage.removeItem(TOKEN_KEY);
}

/**
 * Encodes the values that are set, with a leading `?` if there are any.
 * @param {Query} query
 */
export function queryString(query) {
  const params = new URLSearchParams();
  for (const [key, value] of Object.entries(query)) {
    if (value) params.set(key, String(value));
  }
  return params.size ? `?${params}` : "";
}

/**
 * Joins path segments, and refuses any that could select another route.
 * @param {Maybe<string>[]} segments
 */
export function path(...segments) {
  for (const segment of segments) {
    if (!NAME.test(segment ?? "")) throw new Error(`"${segment ?? ""}" is not a valid name or id. ${NAME_RULE}`);
  }
  return segments.join("/");
}

/**
 * @template T
 * @param {string} method
 * @param {string} target relative to `/v1/`
 * @param {object} [body]
 * @param {{ node?: string, tenant?: string, token?: string }} [own] replaces the current scope or token
 * @returns {Promise<T>}
 */
export async function send(method, target, body, own) {
  const { node: chosen, tenant, token } = { ...scope, token: getToken(), ...own };
  const headers = new Headers({ "x-ankusa-api": "native" });
  if (token) headers.set("authorization", `Bearer ${token}`);
  if (body) headers.set("content-type", "application/json");
  if (!chosen) headers.set("x-ankusa-scope", "fleet");
  const [route, query] = target.split("?");
  if (tenant && !route.startsWith("access")) headers.set("x-ankusa-tenant", tenant);
  // The access level and the list of nodes do not depend on the chosen node, which may be down.
  const node = !/^(access|fleet\/)/.test(route) && chosen;
  const url = `../v1/${route}${queryString({ node, ...Object.fromEntries(new URLSearchParams(query)) })}`;
  const options = { method, headers, body: JSON.stringify(body), signal: AbortSignal.timeout(TIMEOUT_MS) };
  const response = await fetch(url, options).catch(() => {
    const advice = method === "GET" ? "" : " The audit log shows whether the action ran.";
    throw new ApiError(0, `The node does not respond.${advice}`);
  });
  if (response.status === 204) return /** @type {T} */ (undefined);
  const result = await (response.ok ? response.json() : response.json().catch(() => ({})));
  /** @type {string[] | undefined} */
  const lagging = result.not_applied;
  const unanswered =
    result.scope?.unanswered ?? lagging?.map((id) => ({ node: id, reason: "it has not applied the change yet" }));
  if (unanswered) scope.onMerged(`${method} ${route}`, unanswered);
  if (response.ok) return result;
  /** @type {Record<string, string | undefined>} */
  const { error = response.statusText, key, reason, message } = result;
  const detail = [error.replaceAll("_", " "), key, reason, message].filter(Boolean).join(": ");
  const isInvalid = response.status === 400 && (message ?? (key && reason));
  const text = isInvalid
    ? `Invalid ${message ?? `${key}: ${reason}`}`
    : `The request failed with ${response.status} (${detail}).`;
  throw Object.assign(new ApiError(response.status, MESSAGES[error] ?? text, error, key), { scope: result.scope });
}

/**
 * Requests for a fixed scope. An action that takes several must not follow a later choice of tenant or node.
 * @param {Context["scope"]} [own] by default, the scope at the time of each request
 * @returns {Pick<Context, "get" | "send">}
 */
export function client(own) {
  return {
    send: (method, target, body) => send(method, target, body, own),
    get: (target, query = {}) => send("GET", target + queryString(query), undefined, own),
  };
}

export const { get } = client();
