//! `egress.managed_allow`: the egress rules of managed sources, whose URLs a tenant can choose.

use crate::config::access::Grant;
use crate::config::values::Reader;
use crate::config::{Config, EgressConfig, EgressRule, SinkUrl, text, warnings};

pub(crate) const SHARED: &str = "The node has tenant credentials, and managed sources can reach every address that the file's sinks can.";
pub(crate) const SHARED_STEP: &str =
    "Set egress.managed_allow to the internal addresses that tenants may reach, or to [] for none.";

pub(in crate::config) fn read(egress: &Reader<'_>) -> Option<Vec<EgressRule>> {
    // IMPORTANT: a key without a value, as from an empty variable, must not inherit `allow`.
    let is_written = egress.names().iter().any(|name| name == "managed_allow");
    let texts = egress
        .texts("managed_allow")
        .or(is_written.then(Vec::new))?;
    Some(
        texts
            .iter()
            .filter_map(|rule| text::parse_egress(rule).ok())
            .collect(),
    )
}

impl Config {
    pub(crate) fn managed_egress(&self) -> EgressConfig {
        match &self.extensions().managed_allow {
            Some(allow) => EgressConfig {
                allow_http: self.egress.allow_http,
                allow_private: false,
                allow: allow.clone(),
            },
            None => self.egress.clone(),
        }
    }

    /// Why a managed source may not use `url`, if the URL alone shows it.
    pub(in crate::config) fn closed_to_managed(&self, url: &SinkUrl) -> Option<String> {
        let reason = warnings::closed(url, &self.managed_egress())?;
        Some(match self.extensions().managed_allow {
            Some(_) => reason
                .replace("egress.allow_private, ", "")
                .replace("egress.allow)", "egress.managed_allow)"),
            None => reason,
        })
    }

    /// Whether tenants have credentials, and their sources have the egress rules of the file's.
    pub(crate) fn shares_egress_with_tenants(&self) -> bool {
        let (access, is_limited) = (&self.extensions().access, |grant: &Grant| {
            grant.tenants.is_some()
        });
        let mut groups = access.oidc.iter().flat_map(|oidc| &oidc.grants);
        self.extensions().managed_allow.is_none()
            && (access
                .credentials
                .iter()
                .any(|named| is_limited(&named.grant))
                || groups.any(|(_, grant)| is_limited(grant)))
    }
}
