//! Serves the web console from files that are embedded in the binary.
//!
//! The files contain no data of the node, so they need no token.

use ankusa_net::types::{HeaderValue, Request, StatusCode};

use super::reply::{self, Reply};

/// Allows only the console's own files. Trusted Types make the browser reject any attempt to
/// parse a string as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! embed {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../console/", $name)))),*]
    };
}

/// The name and text of each file in `engine/console`.
const FILES: &[(&str, &str)] = embed![
    "index.html",
    "console.css",
    "icon.svg",
    "actions.js",
    "api.js",
    "balance.js",
    "body.js",
    "cancel.js",
    "chart.js",
    "counts.js",
    "diff.js",
    "dom.js",
    "erase.js",
    "field-errors.js",
    "filters.js",
    "follow.js",
    "format.js",
    "gaps.js",
    "jobs.js",
    "list.js",
    "main.js",
    "mismatch-card.js",
    "mismatches.js",
    "preview.js",
    "problems.js",
    "purge.js",
    "secrets.js",
    "session.js",
    "sink-editor.js",
    "sink-form.js",
    "sink-preview.js",
    "source-change.js",
    "source-merge.js",
    "test-event.js",
    "trial.js",
    "widgets.js",
    "pages/audit.js",
    "pages/backups.js",
    "pages/dead-letters.js",
    "pages/edit-source.js",
    "pages/events.js",
    "pages/fleet.js",
    "pages/hook.js",
    "pages/hooks.js",
    "pages/overview.js",
    "pages/quarantine.js",
    "pages/replays.js",
    "pages/sinks.js",
    "pages/sources.js",
];

/// The response to a request for the console; `None` for any other request.
pub(super) fn serve<B>(request: &Request<B>) -> Option<Reply> {
    if !matches!(request.method().as_str(), "GET" | "HEAD") {
        return None;
    }
    let name = match request.uri().path() {
        "/" | "/console" => return Some(redirect()),
        "/console/" => "index.html",
        path => path.strip_prefix("/console/")?,
    };
    let (_, text) = FILES.iter().find(|(file, _)| *file == name)?;
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Some(reply::text(StatusCode::OK, content_type, (*text).into()))
}

/// Redirects to the console. The location is relative, so that it works under a proxy's path prefix.
fn redirect() -> Reply {
    let mut reply = reply::text(StatusCode::FOUND, "text/plain", String::new());
    let location = HeaderValue::from_static("console/");
    reply.headers_mut().insert("location", location);
    reply
}

/// Adds the headers that restrict what a browser does with a response of the admin port.
pub(super) fn with_security_headers(mut reply: Reply) -> Reply {
    let headers = reply.headers_mut();
    for (name, value) in [
        ("content-security-policy", POLICY),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "same-origin"),
        ("x-content-type-options", "nosniff"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    reply
}
