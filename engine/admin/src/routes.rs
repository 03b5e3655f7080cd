//! The route table of the admin API: every path with its methods, accepted keys, role and tenant rule.
//!
//! `openapi.json` is generated from this table and the descriptions in `openapi/operations.rs`.
//!
//! The *role* is the least one that a caller needs. The *tenant rule* says how the route is confined for a caller that
//! is limited to some tenants; `access/rules.rs` applies both.

use ankusa_config::access::Role;
use ankusa_config::access::Role::{Admin, Operator, Viewer};
use ankusa_config::is_name;
use ankusa_config::rate_limits::RateLimit;
use ankusa_net::types::StatusCode;

use self::TenantRule::{Denied, Filter, InPath, Open, Owner};
use super::reply::Refused;

/// What a route does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub(crate) enum Action {
    Health,
    Ready,
    Metrics,
    Access,
    SignInLink,
    SignIn,
    SignOut,
    Timeline,
    Config,
    Reload,
    Backlog,
    Status,
    Acknowledge,
    Notifications,
    NotificationTest,
    Wal,
    DeadLetters,
    DeadLetterCauses,
    Purge,
    Waiting,
    Cancel,
    Hook,
    HookHistory,
    History,
    Search,
    Events,
    HookPreview,
    DraftPreview,
    Erase,
    Traffic,
    Report,
    Settle,
    QuarantineList,
    QuarantineShow,
    QuarantinePurge,
    ReplayList,
    ReplayStart,
    ReplayShow,
    ReplayChange,
    TenantList,
    SourceList,
    SourceShow,
    SourceCreate,
    SourceReplace,
    SourceDelete,
    SourcePlan,
    SourceTest,
    AllSources,
    Providers,
    SinkShow,
    SinkChange,
    BackfillShow,
    BackfillStart,
    RateLimitList,
    RateLimitShow,
    RateLimitSet,
    RateLimitDelete,
    Audit,
    ArchiveSearch,
    ArchiveHook,
    BackupShow,
    BackupStart,
    FleetNodes,
    FleetRescue,
    FleetRetire,
    FleetSync,
    FleetDuplicates,
    FleetRejoin,
    OpenApi,
}

/// How a route treats a caller that is limited to tenants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TenantRule {
    /// The request is refused.
    Denied,
    /// The response has no data of any tenant.
    Open,
    /// The first name in the path must be one of the caller's tenants.
    InPath,
    /// The key `tenant` must be one of the caller's tenants. It is added if it is missing.
    Filter,
    /// The route's handler does the check. It treats the data of other tenants as if it did not exist.
    Owner,
}

/// One route. Without [`Route::allow`], it refuses everyone but an admin of the whole node.
#[derive(Debug)]
pub(crate) struct Route {
    /// The HTTP method.
    pub method: &'static str,
    /// The path pattern. A segment in braces matches a name.
    pub path: &'static str,
    /// The accepted query keys.
    pub query: &'static [&'static str],
    needs_wal: bool,
    body: &'static [&'static str],
    /// The action that handles the route.
    pub action: Action,
    /// The lowest role that may call it.
    pub role: Role,
    /// What a caller that is limited to tenants gets.
    pub tenants: TenantRule,
}

impl Route {
    /// The accepted body members. Empty if the route takes no body.
    pub(crate) fn body(&self) -> &'static [&'static str] {
        match self.body {
            SETTINGS => &super::managed::MEMBERS,
            members => members,
        }
    }

    pub(crate) fn check_wal(&self, has_wal: bool) -> Result<(), Refused> {
        if has_wal || !self.needs_wal {
            return Ok(());
        }
        Err(Refused::new(StatusCode::CONFLICT, "wal_disabled").with(
            "message",
            "wal.type is none, so this node stores no hooks, dead letters or changes made over the API",
        ))
    }

    const fn allow(self, role: Role, tenants: TenantRule) -> Route {
        Route {
            role,
            tenants,
            ..self
        }
    }
}

const fn with_body(
    method: &'static str,
    path: &'static str,
    body: &'static [&'static str],
    action: Action,
) -> Route {
    Route {
        body,
        ..route(method, path, &[], action)
    }
}

const fn route(
    method: &'static str,
    path: &'static str,
    query: &'static [&'static str],
    action: Action,
) -> Route {
    Route {
        method,
        path,
        query,
        body: &[],
        needs_wal: true,
        action,
        role: Admin,
        tenants: Denied,
    }
}

/// Like [`route`], for one that also works with `wal.type: none`.
const fn no_wal(
    method: &'static str,
    path: &'static str,
    query: &'static [&'static str],
    action: Action,
) -> Route {
    Route {
        needs_wal: false,
        ..route(method, path, query, action)
    }
}

/// A placeholder that `Route::body` replaces with the members of a managed source: its name and its settings.
const SETTINGS: &[&str] = &["sources.*"];
const PAGE: &[&str] = &["limit", "cursor"];
const REPORT: &[&str] = &[
    "tenant", "source", "sink", "since", "until", "before", "hourly", "limit", "cursor",
];
const HISTORY: &[&str] = &["limit", "tenant", "source", "sink"];
const WAITING: &[&str] = &["limit", "tenant", "source", "sink", "details"];
const DLQ: &[&str] = &[
    "limit", "cursor", "tenant", "source", "sink", "since", "until", "status", "details",
];
const PURGE: &[&str] = &[
    "tenant",
    "source",
    "sink",
    "all",
    "cursor",
    "ids",
    "since",
    "until",
    "died_until",
    "status",
    "dry_run",
    "only_decisions",
];
const CANCEL: &[&str] = &[
    "tenant", "source", "sink", "all", "cursor", "ids", "since", "until", "dry_run",
];
const REPLAY: &[&str] = &[
    "kind",
    "tenant",
    "source",
    "sink",
    "id",
    "ids",
    "since",
    "until",
    "died_since",
    "died_until",
    "delivered_since",
    "delivered_until",
    "reason",
    "status",
    "to_source",
    "to_sink",
    "skip_decisions",
    "event_type",
    "group",
    "batch",
    "outcome",
    "state",
    "where",
    "text",
    "field",
    "per_second",
    "dry_run",
];
/// The filters of a search, followed by the other keys of a route.
macro_rules! search_keys {
    ($($key:literal),+) => {
        &[
            "tenant", "source", "sink", "event_type", "group", "batch", "outcome", "state", "status", "reason",
            "since", "until", "delivered_since", "delivered_until", "where", "text", "field", "key", $($key),+
        ]
    };
}
pub(super) const EVENTS: &[&str] = search_keys!("archived", "purpose", "limit", "cursor");
const ERASE: &[&str] = search_keys!("ids", "batches", "cursor");
const QUARANTINE: &[&str] = &[
    "tenant", "source", "reason", "id", "since", "until", "limit", "cursor",
];
const QUARANTINE_PURGE: &[&str] = &[
    "tenant", "source", "reason", "id", "since", "until", "limit", "all",
];
const TENANTS: &[&str] = &["source", "sink", "limit", "cursor"];
const NAMES: &[&str] = &["tenant", "source", "sink"];
pub(super) const SESSIONS: &str = "/v1/access/sessions";
const SOURCES: &str = "/v1/tenants/{tenant}/sources";
const SOURCE: &str = "/v1/tenants/{tenant}/sources/{source}";
const SINK: &str = "/v1/tenants/{tenant}/sources/{source}/sinks/{sink}";
const BACKFILL: &str = "/v1/tenants/{tenant}/sources/{source}/backfill";
const RATE_LIMIT: &str = "/v1/tenants/{tenant}/rate-limit";

/// Every route.
pub(crate) const ROUTES: &[Route] = &[
    no_wal("GET", "/health", &[], Action::Health).allow(Viewer, Open),
    no_wal("GET", "/ready", &[], Action::Ready).allow(Viewer, Denied),
    no_wal("GET", "/metrics", &[], Action::Metrics).allow(Viewer, Denied),
    no_wal("GET", "/v1/access", &[], Action::Access).allow(Viewer, Open),
    no_wal("POST", "/v1/access/links", &[], Action::SignInLink).allow(Viewer, Open),
    no_wal("POST", SESSIONS, &[], Action::SignIn).allow(Viewer, Open),
    no_wal("DELETE", SESSIONS, &[], Action::SignOut).allow(Viewer, Open),
    no_wal("GET", "/v1/config", &[], Action::Config).allow(Viewer, Denied),
    no_wal("POST", "/v1/config/reload", &[], Action::Reload).allow(Admin, Denied),
    no_wal("GET", "/v1/backlog", &[], Action::Backlog).allow(Viewer, Owner),
    no_wal("GET", "/v1/status", &[], Action::Status).allow(Viewer, Owner),
    with_body(
        "POST",
        "/v1/status/acknowledgements",
        &["id", "for_ms"],
        Action::Acknowledge,
    )
    .allow(Operator, Denied),
    no_wal(
        "GET",
        "/v1/status/notifications",
        &[],
        Action::Notifications,
    )
    .allow(Viewer, Denied),
    with_body(
        "POST",
        "/v1/status/notifications/tests",
        &["sink"],
        Action::NotificationTest,
    )
    .allow(Operator, Denied),
    route("GET", "/v1/wal", &[], Action::Wal).allow(Viewer, Denied),
    route("GET", "/v1/dlq", DLQ, Action::DeadLetters).allow(Viewer, Filter),
    route("GET", "/v1/dlq/causes", NAMES, Action::DeadLetterCauses).allow(Viewer, Filter),
    with_body("POST", "/v1/dlq/purge", PURGE, Action::Purge).allow(Admin, Filter),
    route("GET", "/v1/hooks", WAITING, Action::Waiting).allow(Viewer, Filter),
    with_body("POST", "/v1/hooks/cancel", CANCEL, Action::Cancel).allow(Operator, Filter),
    route("GET", "/v1/hooks/{id}", &["body"], Action::Hook).allow(Viewer, Owner),
    route(
        "GET",
        "/v1/hooks/{id}/history",
        &["body"],
        Action::HookHistory,
    )
    .allow(Viewer, Owner),
    with_body(
        "POST",
        "/v1/hooks/{id}/preview",
        SETTINGS,
        Action::DraftPreview,
    )
    .allow(Admin, Owner),
    route("GET", "/v1/hooks/{id}/preview", &[], Action::HookPreview).allow(Operator, Owner),
    route("GET", "/v1/events", EVENTS, Action::Events).allow(Viewer, Filter),
    with_body("POST", "/v1/erasures", ERASE, Action::Erase).allow(Admin, Owner),
    no_wal("GET", "/v1/traffic", &[], Action::Traffic).allow(Viewer, Owner),
    route("GET", "/v1/report", REPORT, Action::Report).allow(Viewer, Filter),
    with_body(
        "POST",
        "/v1/report/settlements",
        &["tenant", "source", "since", "until", "before"],
        Action::Settle,
    )
    .allow(Operator, Filter),
    route("GET", "/v1/timeline", NAMES, Action::Timeline).allow(Viewer, Filter),
    route("GET", "/v1/history", HISTORY, Action::History).allow(Viewer, Filter),
    route(
        "GET",
        "/v1/search",
        &["key", "tenant", "source"],
        Action::Search,
    )
    .allow(Viewer, Filter),
    route("GET", "/v1/quarantine", QUARANTINE, Action::QuarantineList).allow(Viewer, Filter),
    route(
        "DELETE",
        "/v1/quarantine",
        QUARANTINE_PURGE,
        Action::QuarantinePurge,
    )
    .allow(Admin, Filter),
    route(
        "GET",
        "/v1/quarantine/{id}",
        &["body"],
        Action::QuarantineShow,
    )
    .allow(Viewer, Owner),
    route("GET", "/v1/replays", PAGE, Action::ReplayList).allow(Viewer, Owner),
    with_body("POST", "/v1/replays", REPLAY, Action::ReplayStart).allow(Operator, Filter),
    route("GET", "/v1/replays/{id}", &[], Action::ReplayShow).allow(Viewer, Owner),
    with_body(
        "PATCH",
        "/v1/replays/{id}",
        &["state", "per_second"],
        Action::ReplayChange,
    )
    .allow(Operator, Owner),
    no_wal("GET", "/v1/tenants", TENANTS, Action::TenantList).allow(Viewer, Owner),
    no_wal("GET", SOURCES, PAGE, Action::SourceList).allow(Viewer, InPath),
    with_body("POST", SOURCES, SETTINGS, Action::SourceCreate).allow(Admin, InPath),
    no_wal("GET", SOURCE, &["reveal"], Action::SourceShow).allow(Viewer, InPath),
    with_body(
        "POST",
        "/v1/tenants/{tenant}/sources/{source}/test-hooks",
        &["body_base64", "key", "event_type", "headers"],
        Action::SourceTest,
    )
    .allow(Operator, InPath),
    Route {
        query: &["keep_secrets", "revision"],
        ..with_body("PUT", SOURCE, SETTINGS, Action::SourceReplace).allow(Admin, InPath)
    },
    Route {
        query: &["keep_secrets", "revision"],
        ..with_body(
            "POST",
            "/v1/tenants/{tenant}/sources/{source}/plan",
            SETTINGS,
            Action::SourcePlan,
        )
        .allow(Admin, InPath)
    },
    no_wal(
        "GET",
        "/v1/sources",
        &["tenant", "limit", "cursor"],
        Action::AllSources,
    )
    .allow(Viewer, Filter),
    no_wal("GET", "/v1/providers", &[], Action::Providers).allow(Viewer, Open),
    route(
        "DELETE",
        SOURCE,
        &["deliveries", "revision"],
        Action::SourceDelete,
    )
    .allow(Admin, InPath),
    no_wal("GET", SINK, &[], Action::SinkShow).allow(Viewer, InPath),
    with_body("PATCH", SINK, &["paused", "retry_now"], Action::SinkChange).allow(Operator, InPath),
    no_wal("GET", BACKFILL, &[], Action::BackfillShow).allow(Viewer, InPath),
    with_body(
        "POST",
        BACKFILL,
        &["since", "dry_run"],
        Action::BackfillStart,
    )
    .allow(Operator, InPath),
    no_wal("GET", "/v1/rate-limits", PAGE, Action::RateLimitList).allow(Viewer, Denied),
    no_wal("GET", RATE_LIMIT, &[], Action::RateLimitShow).allow(Viewer, InPath),
    with_body("PUT", RATE_LIMIT, RateLimit::FIELDS, Action::RateLimitSet).allow(Admin, Denied),
    route("DELETE", RATE_LIMIT, &[], Action::RateLimitDelete).allow(Admin, Denied),
    route("GET", "/v1/audit", PAGE, Action::Audit).allow(Viewer, Owner),
    route(
        "GET",
        "/v1/archive/hooks",
        &["tenant", "source", "key", "since", "until"],
        Action::ArchiveSearch,
    )
    .allow(Viewer, Filter),
    route(
        "GET",
        "/v1/archive/hooks/{id}",
        &["body"],
        Action::ArchiveHook,
    )
    .allow(Viewer, Owner),
    route("GET", "/v1/backups", &["kept"], Action::BackupShow).allow(Viewer, Denied),
    with_body("POST", "/v1/backups", &["note"], Action::BackupStart).allow(Operator, Denied),
    no_wal("GET", "/v1/fleet/nodes", &["backups"], Action::FleetNodes).allow(Viewer, Denied),
    with_body(
        "POST",
        "/v1/fleet/rescues",
        &["node", "allow_gap"],
        Action::FleetRescue,
    )
    .allow(Admin, Denied),
    with_body(
        "POST",
        "/v1/fleet/retire",
        &["node", "drain_ms"],
        Action::FleetRetire,
    )
    .allow(Admin, Denied),
    route("POST", "/v1/fleet/sync", &[], Action::FleetSync).allow(Admin, Denied),
    with_body(
        "POST",
        ankusa_operations::duplicates::ROUTE,
        &["ids"],
        Action::FleetDuplicates,
    )
    .allow(Admin, Denied),
    with_body(
        "POST",
        "/v1/fleet/rejoin",
        &["confirm"],
        Action::FleetRejoin,
    )
    .allow(Admin, Denied),
    no_wal("GET", "/openapi.json", &[], Action::OpenApi).allow(Viewer, Open),
];

/// Finds a request's route and the names in its path. `HEAD` is treated as `GET`.
pub(crate) fn find<'a>(
    method: &str,
    path: &'a str,
) -> Result<(&'static Route, Vec<&'a str>), Refused> {
    let wanted = if method == "HEAD" { "GET" } else { method };
    let mut allowed = Vec::new();
    for route in ROUTES {
        let Some(names) = matches(route.path, path) else {
            continue;
        };
        if route.method == wanted {
            return Ok((route, names));
        }
        allowed.push(route.method);
        if route.method == "GET" {
            allowed.push("HEAD");
        }
    }
    if allowed.is_empty() {
        return Err(Refused::not_found());
    }
    let refused = Refused::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed");
    Err(refused.header("allow", allowed.join(", ")))
}

fn matches<'a>(pattern: &str, path: &'a str) -> Option<Vec<&'a str>> {
    let mut names = Vec::new();
    let (mut wanted, mut given) = (pattern.split('/'), path.split('/'));
    loop {
        match (wanted.next(), given.next()) {
            (None, None) => return Some(names),
            (Some(part), Some(name)) if part.starts_with('{') && is_name(name) => names.push(name),
            (Some(part), Some(same)) if part == same => {}
            _ => return None,
        }
    }
}
