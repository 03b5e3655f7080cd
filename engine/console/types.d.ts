// The interface of a page, and short names for the types of the admin API.

type Maybe<T> = T | null | undefined;
type Child = Node | string | false | null | undefined | Child[];
type Tone = "good" | "warn" | "bad" | "info" | "accent" | "muted";
type Query = Record<string, Maybe<string | number | boolean>>;
type Counts = Record<string, number>;
type Settings = Record<string, unknown>;
type Column<T> = [heading: Child, cell: (item: T) => Child];

interface Context {
  /** The query of the page's address. */
  params: Record<string, string>;
  /** Whether the role is `operator` or `admin`. */
  canAct: boolean;
  /** Whether the role is `admin`. A user who is limited to tenants also has `status.tenants`. */
  isAdmin: boolean;
  /** The status when the page was opened. */
  status: Status;
  /** Returns an element whose content is rendered again after each status poll. */
  live(render: (status: Status) => Child | Promise<Child>): Promise<HTMLElement>;
  /** The node and the tenant that the page is for. Each is empty if it is for all. */
  scope: { node: string; tenant: string };
  /** Requests for that scope. A target is relative to `/v1/`. */
  send<T>(method: string, target: string, body?: object): Promise<T>;
  get<T>(target: string, query?: Query): Promise<T>;
  /** False once the user has left the page. */
  isOpen(): boolean;
  /** Updates the open page after an action: calls the listeners of `onAction`, and polls the status. */
  refresh(): Promise<void>;
  onAction(listener: () => unknown): void;
  /** Calls a listener after each status poll. The next poll does not wait for it. */
  onPoll(listener: (status: Status) => unknown): void;
  /** The number of actions so far. Data that a page keeps is outdated when it changes. */
  actionCount(): number;
  /** Asks before the page is left while `hasChanges` is true. */
  guard(hasChanges: () => boolean): void;
}
type Page = (context: Context) => Promise<Child>;

interface Paged<T> {
  items: T[];
  next?: string | null;
  /** False if a search did not cover everything. */
  complete?: boolean;
}
interface Names {
  node?: string;
  tenant?: string | null;
  source?: string | null;
  sink?: string | null;
}
interface HookSummary extends Names {
  id: string;
  received_at?: number | null;
  dedupe_key?: string | null;
  /** True if an action on many hooks must not include this one unasked. */
  mismatch?: boolean | null;
}

/** `drills/console/run lint` generates this file from `engine/admin/src/openapi.json`. */
type Api = import("../../target/console/admin-api").components["schemas"];
type Access = Api["Access"];
type Attempt = Api["HistoryEvent"];
type AuditEntry = Api["AuditRow"];
type BackupStore = Api["Backups"];
type DeadLetter = Api["DeadLetter"];
type Delivery = Api["Delivery"];
type HookEvent = Api["Event"];
type HookHistory = Api["HookHistory"];
type Problem = Api["Problem"];
type Quarantined = Api["Quarantined"];
type Replay = Api["Replay"] & {
  filter: { ids?: string[]; since?: number; until?: number } & Partial<
    Record<"status" | "reason" | "event_type" | "state" | "where" | "text", string>
  >;
};
type Sample = Api["TrafficSample"];
/** Only the status counts dead letters and rejections. */
type Sink = Api["SinkStatus"] | (Api["Sink"] & { dead?: undefined; mismatches?: undefined; rejecting?: undefined });
type Source = Api["SourceSummary"];
type Status = Api["Status"];
type Waiting = Api["WaitingDelivery"];
