//! `egress.managed_allow`: the egress rules of managed sources, whose URLs a tenant can choose.

use crate::areas::access::AccessConfig;
use crate::key::Data;
use crate::resolved::Sink;
use crate::values::Reader;
use crate::{Config, EgressConfig, EgressRule, SinkUrl, UrlHost, text, warnings};

/// `None` means that managed sources have the rules of the file's sinks.
pub(crate) fn read(egress: &Reader<'_>, access: &AccessConfig) -> Option<Vec<EgressRule>> {
    let Some(texts) = egress.texts("managed_allow") else {
        // IMPORTANT: a key without a value, as from an empty variable, must not inherit `allow`.
        let is_written = egress.names().iter().any(|name| name == "managed_allow");
        if !is_written && !access.has_tenants() {
            return None;
        }
        let mut computed = egress.values.computed.borrow_mut();
        computed.insert("egress.managed_allow".into(), Data::Texts(Vec::new()));
        return Some(Vec::new());
    };
    let rules = texts
        .iter()
        .filter_map(|rule| text::parse_egress(rule).ok());
    Some(rules.collect())
}

impl Config {
    pub fn managed_egress(&self) -> EgressConfig {
        match &self.outbound.managed_allow {
            Some(allow) => EgressConfig {
                allow_http: self.egress.allow_http,
                allow_private: false,
                allow: allow.clone(),
            },
            None => self.egress.clone(),
        }
    }

    /// Why a managed source may not use `url`, if the URL alone shows it.
    pub(crate) fn closed_to_managed(&self, url: &SinkUrl) -> Option<String> {
        let reason = warnings::closed(url, &self.managed_egress())?;
        Some(match self.outbound.managed_allow {
            Some(_) => reason
                .replace("egress.allow_private, ", "")
                .replace("egress.allow)", "egress.managed_allow)"),
            None => reason,
        })
    }

    /// The entry that `egress.managed_allow` lacks for a sink. If the URL has a host name, often only a delivery can
    /// show that, and `was_refused` says that one has.
    pub fn missing_managed_allow(&self, sink: &Sink<'_>, was_refused: bool) -> Option<String> {
        if !sink.source.is_managed() || self.outbound.managed_allow.is_none() {
            return None;
        }
        let is_closed = |url: &&SinkUrl| warnings::closed(url, &sink.source.egress).is_some();
        let (_, url) = sink.config.request_url()?;
        let token_url = sink.config.auth.as_ref().and_then(|auth| auth.token_url());
        let forbidden = [url].into_iter().chain(token_url).find(is_closed);
        Some(match &forbidden.or(was_refused.then_some(url))?.host {
            UrlHost::Name(name) => name.clone(),
            UrlHost::Ip(address) => address.to_string(),
        })
    }
}
