//! Checks whether a failed flush of the data disk's write cache can lose acknowledged hooks.

use std::io;
use std::path::Path;

use ankusa_config::{Config, WalType};
use ankusa_wal::SyncMode;
use ankusa_wal::disk::{WriteCache, flush_error_warning};

use super::Check;

const NAME: &str = "write cache";

pub(super) fn checks(config: &Config, dir: &Path) -> io::Result<Vec<Check>> {
    let kernel = flush_error_warning(dir).map(|text| Check::warning("kernel", text));
    let cache = judge(WriteCache::of(dir)?, config.wal.sync, config.wal.kind);
    Ok(kernel.into_iter().chain(cache).collect())
}

fn judge(cache: WriteCache, sync: SyncMode, wal: WalType) -> Option<Check> {
    let remedy = match (cache, sync) {
        (WriteCache::Unknown, _) => return None,
        (WriteCache::WriteThrough, _) => {
            return Some(Check::ok(NAME, "the disk reports no volatile write cache"));
        }
        (WriteCache::WriteBack { has_fua: true }, SyncMode::Dsync) => {
            return Some(Check::ok(NAME, "the WAL bypasses it with FUA writes"));
        }
        (WriteCache::WriteBack { has_fua: true }, _) => {
            "This disk supports FUA writes, which bypass the cache: remove wal.sync"
        }
        (WriteCache::WriteBack { has_fua: false }, _) => {
            "Use a disk with power-loss protection, one with FUA writes, or wal.type: dual"
        }
    };
    Some(match wal {
        WalType::Dual => Check::ok(NAME, "volatile, but the intake log also has every hook"),
        _ => Check::warning(
            NAME,
            format!(
                "volatile. If the disk discards it after a failed flush, the hooks acknowledged \
                 at that moment can be lost. {remedy}"
            ),
        ),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_volatile_cache_is_a_warning_unless_fua_or_the_intake_log_covers_it() {
        use ankusa_config::WalType::{Disk, Dual};

        use SyncMode::{Dsync, Fdatasync};
        let [no_fua, fua] = [false, true].map(|has_fua| WriteCache::WriteBack { has_fua });
        for (cache, sync, wal, result, detail) in [
            (fua, Fdatasync, Disk, "warning", "remove wal.sync"),
            (fua, Dsync, Disk, "ok", "FUA"),
            (no_fua, Dsync, Disk, "warning", "one with FUA writes"),
            (no_fua, Fdatasync, Dual, "ok", "intake log"),
            (
                WriteCache::WriteThrough,
                Fdatasync,
                Disk,
                "ok",
                "no volatile",
            ),
        ] {
            let check = judge(cache, sync, wal).unwrap();
            assert_eq!(check.result, result, "{}", check.detail);
            assert!(check.detail.contains(detail), "{}", check.detail);
        }
        assert!(judge(WriteCache::Unknown, Fdatasync, Disk).is_none());
    }
}
