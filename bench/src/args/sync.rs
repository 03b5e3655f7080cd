//! The option `--sync`, and the mode that applies without it.

use std::path::Path;

use ankusa_harness::node::SYNC_VARIABLE;
use ankusa_wal::SyncMode;
use ankusa_wal::disk::WriteCache;
use clap::builder::{PossibleValuesParser, TypedValueParser};

pub(crate) fn sync_parser() -> impl TypedValueParser<Value = SyncMode> {
    PossibleValuesParser::new(SyncMode::ALL.map(SyncMode::name))
        .try_map(|name| SyncMode::named(&name).ok_or("not a sync mode"))
}

/// The mode of a node that this program starts with its data below `dir`. `option` is the value of `--sync`.
pub(crate) fn sync_mode(option: Option<SyncMode>, dir: &Path) -> SyncMode {
    let inherited = || SyncMode::named(&std::env::var(SYNC_VARIABLE).ok()?);
    WriteCache::of_nearest(dir).sync_mode(option.or_else(inherited))
}
