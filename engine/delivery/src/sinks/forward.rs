//! Selects the provider's headers that are forwarded to sinks.
//!
//! These are never selected:
//!
//! - Credentials for this node, including a token in a custom header (`verify.type: bearer`).
//! - Framing and hop-by-hop headers, including those listed in the provider's `Connection` header.
//! - `x-ankusa-*`, which only this node may set.
//! - For a sink with `transform`, the headers that describe or sign the original body.
//!
//! The source's `forward_headers` selects among the rest. An unsigned sink with `transform` is usually another company's
//! service, such as a chat. Any header may be a credential, so such a sink gets the sender's headers only if it asks for
//! them or `forward_headers` lists them. The functions are pure, and run on a shard core for every hook and every delivery.

use ankusa_config::traces::Sampler;
use ankusa_config::{Compat, SourceConfig, VerifyConfig};
use ankusa_syntax::{
    BATCH_CONTEXT, BATCH_HEADERS, TEST_MARK, describes_body, may_never_go, same_name,
};

/// Always forwarded, because a compressed body is passed on as received and cannot be read without it.
const ALWAYS: &[u8] = b"content-encoding";

/// Forwarded only if `forward_headers` lists them. A CDN in front of the node adds them, and one in
/// front of the sink takes them for a loop: Cloudflare responds with 403.
const ONLY_IF_LISTED: [&[u8]; 2] = [b"cdn-loop", b"cf-connecting-ip"];

/// The header forwarding rule of a source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardRule {
    /// `forward_headers` in lower case. `None` forwards every permitted header.
    only: Option<Vec<String>>,
    /// The header that carries the provider's bearer token. It grants access to this source.
    credential: Option<String>,
    /// Set if the body is replaced: the headers in which the source's settings expect a signature.
    signature_headers: Option<Vec<String>>,
    /// Set if the sink gets only these of the sender's headers. Its expressions still see the others.
    pub(super) withholds_all_but: Option<Vec<String>>,
    /// The sink does not get `x-ankusa-query`.
    pub(super) withholds_query: bool,
    /// `http.prefix`, needed to find the sub-path in a stored path.
    pub(super) prefix: String,
    /// Selects the values of `x-ankusa-verification`.
    pub(super) compat: Compat,
    /// Set if this node replaces the provider's trace context: the sampler and the name of the sink.
    pub(super) trace: Option<(Sampler, String)>,
}

impl ForwardRule {
    /// A rule that forwards every permitted header.
    pub fn all() -> ForwardRule {
        ForwardRule::default()
    }

    /// The rule of a source.
    pub fn new(source: &SourceConfig) -> ForwardRule {
        ForwardRule {
            prefix: String::new(),
            compat: Compat::Native,
            trace: None,
            withholds_all_but: None,
            withholds_query: false,
            signature_headers: None,
            only: source.forward_headers.clone(),
            credential: match &source.verify {
                VerifyConfig::Bearer { header, .. } => Some(header.clone()),
                _ => None,
            },
        }
    }

    /// Excludes the headers that would be wrong for another body.
    pub(super) fn replace_body(&mut self, verify: &VerifyConfig) {
        self.signature_headers = Some(verify.signature_headers());
    }

    /// Returns the headers to forward, in their original order.
    pub fn select<'a>(
        &self,
        headers: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let hop_by_hop: Vec<&[u8]> = headers
            .clone()
            .filter(|(name, _)| name.eq_ignore_ascii_case(b"connection"))
            .flat_map(|(_, value)| value.split(|b| *b == b','))
            .map(<[u8]>::trim_ascii)
            .collect();
        headers.filter(move |(name, _)| {
            self.forwards(name)
                && !self.withholds(name)
                && !hop_by_hop.iter().any(|n| n.eq_ignore_ascii_case(name))
        })
    }

    fn withholds(&self, name: &[u8]) -> bool {
        let is = |other: &String| name.eq_ignore_ascii_case(other.as_bytes());
        (self.withholds_all_but.as_ref())
            .is_some_and(|kept| !is_added_by_node(name) && !kept.iter().any(is))
    }

    pub(super) fn forwards(&self, name: &[u8]) -> bool {
        if is_added_by_node(name) {
            // The context is a part of the original body, which a transform may be meant to withhold.
            return name != BATCH_CONTEXT || self.signature_headers.is_none();
        }
        if self
            .signature_headers
            .as_ref()
            .is_some_and(|signatures| describes_body(name, signatures))
        {
            return false;
        }
        let credential = self.credential.as_ref();
        if may_never_go(name) || credential.is_some_and(|c| same_name(name, c.as_bytes())) {
            return false;
        }
        let is = |other: &String| name.eq_ignore_ascii_case(other.as_bytes());
        match &self.only {
            None => !ONLY_IF_LISTED.iter().any(|cdn| same_name(name, cdn)),
            Some(names) => name.eq_ignore_ascii_case(ALWAYS) || names.iter().any(is),
        }
    }
}

fn is_added_by_node(name: &[u8]) -> bool {
    BATCH_HEADERS.contains(&name) || name == TEST_MARK
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use ankusa_syntax::NEVER;

    #[test]
    fn the_page_names_every_header_that_never_goes_on() {
        let page = ankusa_harness::manual::page("docs/reference/deliveries.md");
        let row = page
            .lines()
            .find(|l| l.starts_with("The node never forwards"))
            .unwrap();
        let named: Vec<&str> = row.split('`').skip(1).step_by(2).collect();
        for never in NEVER {
            assert!(named.contains(&never), "{never} is not in: {row}");
        }
        for name in named
            .iter()
            .filter(|n| !["bearer", "x-ankusa-*"].contains(n))
        {
            assert!(may_never_go(name.as_bytes()), "{name} goes on");
        }
    }

    #[test]
    fn what_a_provider_signs_with_and_accepts_goes_on_where_nothing_is_said() {
        let all = ForwardRule::all();
        for name in [
            "stripe-signature",
            "accept-encoding",
            "user-agent",
            "x-forwarded-for",
        ] {
            assert!(all.forwards(name.as_bytes()), "{name}");
        }
        let none = ForwardRule {
            only: Some(Vec::new()),
            ..ForwardRule::all()
        };
        assert!(none.forwards(ALWAYS) && !none.forwards(b"user-agent"));
    }
}
