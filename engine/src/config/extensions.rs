//! Settings that were added after release 0.2.0.
//!
//! A new field in a released struct would break programs that construct or destructure it, so new
//! settings are fields of [`Extensions`], or of the structs in `resolved`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Config;
use super::access::AccessConfig;
use super::resolved::Fixed;
use super::sharing::Sharing;
use super::values::Reader;

/// Added settings of the node. A reload replaces all of them except `fixed`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Extensions {
    pub(crate) fixed: Fixed,
    pub(crate) drain_ms: u64,
    pub(crate) backup_bytes_per_s: u64,
    pub(crate) env_file: Option<super::env_edits::EnvFile>,
    /// By the key of the store.
    pub(super) credentials: BTreeMap<&'static str, super::resolved::Credentials>,
    /// The stores that have not accepted their new credentials yet.
    pub(crate) stores_on_trial: Vec<&'static str>,
    /// The access key, its secret and the session token in the environment.
    pub(crate) aws_keys: Option<[super::Secret; 3]>,
    /// Each with the key or variable of its credential.
    pub(super) expiries: BTreeSet<(jiff::Timestamp, String)>,
    pub(crate) sharing: Sharing,
    pub(crate) access: Arc<AccessConfig>,
    /// `egress.managed_allow`.
    pub(super) managed_allow: Option<Vec<super::EgressRule>>,
    /// `http.public_url`.
    public_url: Option<String>,
    pub(super) client: super::client::Client,
    /// Belongs to `Loaded`, which cannot gain a field.
    pub(super) notes: Arc<Vec<super::Warning>>,
    pub(super) fit: super::fit::Fit,
    pub(super) sources: super::resolved::LazySources,
    /// `backup.wait_for_owner`.
    pub(super) waits_for_owner: bool,
    pub(super) snapshot: Arc<super::snapshot::Snapshot>,
    /// Set by a reload.
    pub(crate) pending_restart: PendingRestart,
}

/// What the file said at the last reload that is not in effect until a restart.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PendingRestart {
    pub(crate) keys: Vec<String>,
    /// The settings with which a replacement host would miss hooks of the running node.
    pub(crate) unsafe_keys: Vec<String>,
}

impl Extensions {
    pub(super) fn read(root: &Reader<'_>) -> Extensions {
        let access = AccessConfig::read(&root.at("admin"));
        Extensions {
            fixed: Fixed::read(root),
            drain_ms: root.int("node.drain_ms"),
            backup_bytes_per_s: root.int("backup.bytes_per_s"),
            sharing: Sharing::read(root),
            managed_allow: super::egress::managed::read(&root.at("egress"), &access),
            access: access.into(),
            public_url: root.at("http").text_opt("public_url"),
            waits_for_owner: root.boolean("backup.wait_for_owner"),
            ..Extensions::default()
        }
    }
}

// `Config` has only public fields, so the extensions are stored in a member that has private ones.
impl Config {
    pub(crate) fn extensions(&self) -> &Extensions {
        &self.delivery.extensions
    }

    pub(crate) fn fixed(&self) -> &Fixed {
        &self.extensions().fixed
    }

    /// The node's URL for display, without a trailing slash. Signatures are not checked against it.
    pub(crate) fn public_url(&self) -> Option<String> {
        match &self.extensions().public_url {
            Some(url) => Some(url.trim_end_matches('/').into()),
            None => Some(format!("https://{}", self.acme_domain()?)),
        }
    }

    pub(crate) fn acme_domain(&self) -> Option<&String> {
        self.fixed().acme.as_ref()?.domains.first()
    }

    pub(crate) fn extensions_mut(&mut self) -> &mut Extensions {
        &mut self.delivery.extensions
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{Env, load_bytes};

    #[test]
    fn the_public_url_defaults_to_the_first_acme_domain() {
        for (key, expected) in [
            ("", "https://a.test"),
            ("public_url: 'http://c/',", "http://c"),
        ] {
            let yaml = format!("http: {{ {key} acme: {{ domains: [a.test, b.test] }} }}");
            let loaded = load_bytes(yaml.as_bytes(), "f".as_ref(), &Env::default()).ok();
            let url = loaded.and_then(|loaded| loaded.config.public_url());
            assert_eq!(url.as_deref(), Some(expected));
        }
    }
}
