//! How each provider sends hooks, from the `about` section of its preset.

use ankusa_syntax::template::{self, Part};

use super::{PRESETS, member, members, scalar};
use crate::key::Unit;
use crate::quantity::Parsed;
use crate::tree::Node;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facts {
    /// How long the provider waits for a response. `None` if that is unknown.
    pub timeout_ms: Option<u64>,
    pub retries: Retries,
    /// Whether the provider acts on the body of the response to some events.
    pub reads_replies: bool,
    /// Whether the provider stops sending after a few failed requests in a row.
    pub suspends: bool,
}

/// An outage of the intake log can easily last this long.
const OUTAGE_MS: u64 = 3_600_000;

impl Facts {
    /// Whether the provider retries, but may give up before an outage ends.
    pub(crate) fn retries_briefly(self) -> bool {
        matches!(self.retries, Retries::For { period_ms } if period_ms < OUTAGE_MS)
    }

    /// Whether `on_intake_down: keep` also suits a fleet. A proxy passes a refused hook on to a healthy node, so that
    /// the provider sees a success. It sees a failure for a kept hook, which must therefore have no consequence.
    pub(crate) fn is_kept_in_fleet(self) -> bool {
        self.retries == Retries::Never && !self.suspends
    }
}

/// What the provider does by default after a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retries {
    Unknown,
    Never,
    /// The last attempt is about this long after the first.
    For {
        period_ms: u64,
    },
}

/// Nothing is known about a name that is not a preset.
pub fn facts(provider: &str) -> Facts {
    Facts {
        timeout_ms: about(provider, "timeout").and_then(millis),
        retries: match about(provider, "retries") {
            Some("never") => Retries::Never,
            period => period
                .and_then(millis)
                .map_or(Retries::Unknown, |period_ms| Retries::For { period_ms }),
        },
        reads_replies: about(provider, "replies").is_some(),
        suspends: about(provider, "suspends") == Some("true"),
    }
}

/// Whether handlers expect one signature, although the format of the header permits several.
pub(crate) fn has_single_signature(provider: &str) -> bool {
    about(provider, "single_signature") == Some("true")
}

/// The headers that the provider always sends, each with a template for its value.
pub fn sample_headers(provider: &str) -> Vec<(&'static str, &'static str)> {
    let headers = setting([provider, "about", "headers"])
        .into_iter()
        .flat_map(members);
    headers
        .filter_map(|(name, _, value)| Some((name.as_str(), scalar(value)?)))
        .collect()
}

/// Whether the provider's signature covers the URL or its path.
pub fn signs_url(provider: &str) -> bool {
    let signed = setting([provider, "verify", "signed"]).and_then(scalar);
    template::parse(signed.unwrap_or_default()).is_ok_and(|parts| parts.iter().any(Part::reads_url))
}

/// The header in which the provider sends a token or a password.
pub fn token_header(provider: &str) -> Option<&'static str> {
    let verify = |key| setting([provider, "verify", key]).and_then(scalar);
    let has_token = matches!(verify("type")?, "basic" | "bearer" | "jwt");
    (has_token && verify("from").is_none()).then(|| verify("header").unwrap_or("authorization"))
}

/// The largest body, if the default limit is too low for it.
pub fn body_mib(provider: &str) -> Option<u64> {
    about(provider, "body_mib")?.parse().ok()
}

/// The top of `providers.yml` describes the keys.
pub fn about(provider: &str, key: &str) -> Option<&'static str> {
    scalar(setting([provider, "about", key])?)
}

fn setting(path: [&str; 3]) -> Option<&'static Node> {
    path.into_iter().try_fold(&*PRESETS, member)
}

pub(super) fn millis(text: &str) -> Option<u64> {
    match Unit::Millis.parse(text) {
        Parsed::Number(millis) => Some(millis),
        _ => None,
    }
}
