//! Authenticates an admin request by a token of the configuration file or, without `admin.token`, by the local user who
//! opened the connection. Pure.
//!
//! A web page must not be able to use an operator's browser to reach the port. Cross-site requests are therefore
//! refused, and a node without a token also checks `Host` against DNS rebinding.

use std::net::IpAddr;

use ankusa_config::access::{Credential, Role};
use ankusa_config::{Config, Secret, placeholder};
use ankusa_net::types::{HeaderMap, Request, StatusCode};
use ankusa_runtime::local_users::Standing;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};

use super::access::Principal;
use super::reply::Refused;

/// The configured tokens.
#[derive(Clone, Copy, Default)]
pub(crate) struct Tokens<'a> {
    /// `admin.token`.
    pub admin: Option<&'a Secret>,
    /// `admin.read_token`.
    pub read: Option<&'a Secret>,
    /// `admin.credentials`.
    pub named: &'a [Credential],
}

impl Tokens<'_> {
    /// The tokens of a configuration.
    pub(crate) fn of(config: &Config) -> Tokens<'_> {
        Tokens {
            admin: config.admin.token.as_ref(),
            read: config.admin.read_token.as_ref(),
            named: &config.admin.access.credentials,
        }
    }
}

/// A marker in the extensions of a request. It says that the request comes from root or the node's own user, or
/// from a console that one of them opened.
#[derive(Clone, Copy)]
pub(crate) struct Owner;

/// The name in the audit trail for every caller of a node without a token.
pub(crate) const LOCAL_ACTOR: &str = "loopback";

/// The paths that have no data of hooks, and that every local user may read if there is no token.
const OPEN_PATHS: [&str; 4] = ["/health", "/ready", "/metrics", "/openapi.json"];

/// Authenticates a request, and returns its caller.
pub(crate) fn check<B>(request: &Request<B>, tokens: Tokens<'_>) -> Result<Principal, Refused> {
    let (headers, is_read) = (
        request.headers(),
        matches!(request.method().as_str(), "GET" | "HEAD"),
    );
    if is_cross_site(headers, is_read) {
        let why = "the request came from another site, or a proxy changed the Host header";
        return Err(Refused::new(StatusCode::FORBIDDEN, "cross_site").with("reason", why));
    }
    let Some(admin) = tokens.admin else {
        return check_local_user(request, is_read);
    };
    let given = bearer_token(headers).ok_or_else(unauthorized)?;
    if let Some(form) = str::from_utf8(given).ok().and_then(placeholder::in_secret) {
        let reason = format!(
            "the token looks like {form}, so it verifies nothing; if the node has this token, replace it and send SIGHUP"
        );
        return Err(unauthorized().with("reason", reason));
    }
    // Compare hashes, so that timing reveals neither a token's bytes nor its length.
    let given = digest(&SHA256, given);
    let is_given = |token: &Secret| {
        verify_slices_are_equal(given.as_ref(), digest(&SHA256, token.expose()).as_ref()).is_ok()
    };
    if is_given(admin) {
        return Ok(Principal::unlimited("token", Role::Admin));
    }
    if tokens.read.is_some_and(is_given) {
        return Ok(Principal::unlimited("read_token", Role::Viewer));
    }
    let named = tokens
        .named
        .iter()
        .find(|named| is_given(&named.token))
        .ok_or_else(unauthorized)?;
    Ok(Principal::new(named.name.clone(), named.grant.clone()))
}

/// Authenticates a request to a node without `admin.token`, which listens only on loopback.
fn check_local_user<B>(request: &Request<B>, is_read: bool) -> Result<Principal, Refused> {
    if !host_is_an_address(request.headers()) {
        return Err(Refused::new(StatusCode::FORBIDDEN, "forbidden_host"));
    }
    let extensions = request.extensions();
    if extensions.get::<Owner>().is_some() {
        return Ok(Principal::unlimited(LOCAL_ACTOR, Role::Admin));
    }
    if is_read && OPEN_PATHS.contains(&request.uri().path()) {
        return Ok(Principal::unlimited(LOCAL_ACTOR, Role::Viewer));
    }
    let reason = match extensions.get::<Standing>() {
        Some(Standing::Unmapped) => {
            "the node runs in a user namespace, in which all unmapped users have this user's ID; set admin.token"
        }
        Some(_) => "without admin.token, only root and the node's own user are admins; use sudo",
        None => "the kernel did not name the user of this connection; set admin.token",
    };
    Err(unauthorized().with("reason", reason))
}

pub(crate) fn unauthorized() -> Refused {
    Refused::new(StatusCode::UNAUTHORIZED, "unauthorized").header("www-authenticate", "Bearer")
}

/// Whether a browser sent the request for a page of another origin. Following a link is allowed.
///
/// Browsers send `Sec-Fetch-Site` only to HTTPS and loopback addresses, so `Origin` is the
/// fallback. Other clients send neither.
fn is_cross_site(headers: &HeaderMap, is_read: bool) -> bool {
    let get = |name: &str| Some(headers.get(name)?.to_str().unwrap_or_default());
    match (get("sec-fetch-site"), get("origin")) {
        (Some("same-origin" | "none"), _) | (None, None) => false,
        (Some(_), _) => !(is_read && get("sec-fetch-dest") == Some("document")),
        (None, Some(origin)) => match (origin.split_once("://"), get("host")) {
            (Some((_, authority)), Some(host)) => !authority.eq_ignore_ascii_case(host),
            _ => true,
        },
    }
}

/// The token in the only `Authorization` header.
pub(crate) fn bearer_token(headers: &HeaderMap) -> Option<&[u8]> {
    let mut values = headers.get_all("authorization").iter();
    let value = values.next().filter(|_| values.next().is_none())?;
    let (scheme, token) = value.as_bytes().split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then_some(token)
}

/// Whether `Host` is an IP address, `localhost` or absent, which rules out DNS rebinding. Without a token the
/// listener is on loopback, but a web page can reach it through a name that resolves there. The browser then sends
/// that name in `Host`.
fn host_is_an_address(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get("host").and_then(|h| h.to_str().ok()) else {
        return true;
    };
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
}
