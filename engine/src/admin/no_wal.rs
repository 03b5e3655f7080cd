//! The routes that work under `wal.type: none`.

use ankusa_net::types::StatusCode;

use super::reply::Refused;
use super::routes::{Action, Route};
use crate::config::Config;

/// Prefixes of the `/v1` paths that can be read without a WAL.
const READABLE: &[&str] = &[
    "/v1/access",
    "/v1/backlog",
    "/v1/config",
    "/v1/providers",
    "/v1/sources",
    "/v1/fleet",
    "/v1/status",
    "/v1/traffic",
    "/v1/tenants",
    "/v1/rate-limits",
];

/// Refuses routes that read stored state, and actions that are recorded in the WAL.
pub(super) fn check(config: &Config, route: &Route) -> Result<(), Refused> {
    let is_readable = !route.path.starts_with("/v1/")
        || READABLE.iter().any(|prefix| route.path.starts_with(prefix));
    let stores_nothing = [Action::Reload, Action::SignInLink, Action::SignIn];
    if config.has_wal()
        || stores_nothing.contains(&route.action)
        || (route.method == "GET" && is_readable)
    {
        return Ok(());
    }
    Err(Refused::new(StatusCode::CONFLICT, "wal_disabled").with(
        "message",
        "wal.type is none, so this node stores no hooks, dead letters or changes made over the API",
    ))
}
