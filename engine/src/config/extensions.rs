//! Settings that were added after release 0.2.0.
//!
//! A new field in a released struct would break programs that construct or destructure it, so new
//! settings are fields of the two structs here. A sink's new settings go in `SinkOptions`.

use std::sync::Arc;

use ipnet::IpNet;

use super::backfill::BackfillConfig;
use super::routing::RoutingConfig;
use super::sharing::Sharing;
use super::values::Reader;
use super::{Config, Secret};

/// Added settings of the node.
///
/// A reload replaces all of them. `fleet::reload::merge` must keep the old value of a setting
/// that needs a restart.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Extensions {
    /// The entries of `backup.signing_key` after the first.
    pub(crate) old_signing_keys: Vec<Secret>,
    pub(crate) sharing: Sharing,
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

/// Added settings of one source, from the file or managed.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SourceExtensions {
    /// `dedupe.on_mismatch: ignore`.
    pub(crate) ignores_mismatch: bool,
    /// `expect_every_ms`.
    pub(crate) expect_every_ms: Option<u64>,
    /// `event_type`, and the filters and transforms of the sinks.
    pub(crate) routing: Option<Arc<RoutingConfig>>,
    /// `allow_from`.
    pub(crate) allow_from: Option<Arc<[IpNet]>>,
    pub(crate) backfill: Option<Arc<BackfillConfig>>,
}

impl Extensions {
    pub(super) fn read(root: &Reader<'_>) -> Extensions {
        let signing_keys = root.at("backup").secrets("signing_key");
        Extensions {
            old_signing_keys: signing_keys.into_iter().skip(1).collect(),
            sharing: Sharing::read(root),
            pending_restart: PendingRestart::default(),
        }
    }
}

impl SourceExtensions {
    pub(super) fn read(source: &Reader<'_>) -> SourceExtensions {
        SourceExtensions {
            ignores_mismatch: super::dedupe_key::ignores_mismatch(&source.at("dedupe")),
            expect_every_ms: source.int_opt("expect_every_ms"),
            routing: RoutingConfig::read(source),
            allow_from: read_allow_from(source),
            backfill: BackfillConfig::read(source).map(Arc::new),
        }
    }
}

fn read_allow_from(source: &Reader<'_>) -> Option<Arc<[IpNet]>> {
    let texts = source.texts("allow_from")?;
    let is_wrong = !(1..=1024).contains(&texts.len());
    super::scheme::forbid(source, "allow_from", is_wrong, "needs 1 to 1024 entries");
    Some(
        texts
            .iter()
            .filter_map(|text| super::http::network(text).ok())
            .collect(),
    )
}

// `Config` has only public fields, so the extensions are stored in a member that has private ones.
impl Config {
    pub(crate) fn extensions(&self) -> &Extensions {
        &self.delivery.extensions
    }

    pub(crate) fn extensions_mut(&mut self) -> &mut Extensions {
        &mut self.delivery.extensions
    }
}
