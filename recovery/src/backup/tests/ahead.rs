//! A backup that continues from a copy ahead, as the final backup of a clean stop does.

use std::collections::BTreeMap;

use ankusa_wal::Seq;

use super::folder::{CUTS, MemFolder};
use super::rig::{Free, Rig, facts, key, prefix, restored};
use crate::backup::{Prefix, SendError, Sent, catalog, check_objects};

struct Site {
    rig: Rig,
    folder: MemFolder,
    prefix: Prefix,
    hooks: BTreeMap<u64, Seq>,
}

impl Site {
    /// Has as many backups as it keeps, and later hooks.
    fn new() -> Site {
        let rig = Rig::open(1, None);
        let folder = MemFolder::default();
        let mut prefix = prefix(&folder, "00");
        let mut hooks = rig.put(0..4);
        rig.back_up(&mut prefix).unwrap();
        rig.back_up(&mut prefix).unwrap();
        hooks.extend(rig.put(4..60));
        Site {
            rig,
            folder,
            prefix,
            hooks,
        }
    }

    /// Copies ahead, and then accepts more hooks.
    fn copy_ahead(&mut self) -> Result<(), SendError> {
        let source = self.rig.source();
        let copied = self
            .prefix
            .copy_ahead(1, |run| run.shard(&self.rig.files(), &source, &mut Free));
        let next = self.hooks.len() as u64;
        self.hooks.extend(self.rig.put(next..next + 4));
        copied
    }

    fn final_backup(&mut self) -> Result<Sent, SendError> {
        self.prefix
            .defer_pruning_when(std::sync::Arc::new(true.into()));
        let mut run = self.prefix.begin(1)?;
        let source = self.rig.source();
        run.shard(&self.rig.files(), &source, &mut Free)?;
        run.finish(&facts(), 2)
    }
}

#[test]
fn the_final_backup_copies_only_the_rest_and_the_next_process_prunes() {
    let mut site = Site::new();
    site.copy_ahead().unwrap();
    assert_eq!(catalog::numbers(&site.folder).unwrap(), [2, 1]);
    let sent = site.final_backup().unwrap();
    assert!(sent.bytes * 2 < sent.bytes_whole, "{sent:?}");
    restored(&site.folder, None).0.check(&site.hooks);
    assert_eq!(catalog::numbers(&site.folder).unwrap(), [3, 2, 1]);
    assert!(!site.prefix.is_pruned());
    site.rig.back_up(&mut prefix(&site.folder, "11")).unwrap();
    assert_eq!(catalog::numbers(&site.folder).unwrap(), [4, 3]);
}

#[test]
fn each_round_continues_the_previous_one() {
    let mut site = Site::new();
    for _ in 0..5 {
        site.copy_ahead().unwrap();
    }
    let sent = site.final_backup().unwrap();
    assert!(sent.bytes * 2 < sent.bytes_whole, "{sent:?}");
    restored(&site.folder, None).0.check(&site.hooks);
}

#[test]
fn objects_that_are_deleted_meanwhile_are_copied_again() {
    let mut site = Site::new();
    site.copy_ahead().unwrap();
    for path in site
        .folder
        .paths()
        .iter()
        .filter(|path| path.contains("segment-"))
    {
        site.folder.delete(path);
    }
    site.final_backup().unwrap();
    restored(&site.folder, None).0.check(&site.hooks);
}

#[test]
fn a_takeover_meanwhile_prevents_every_write() {
    let mut site = Site::new();
    site.copy_ahead().unwrap();
    site.rig.back_up(&mut prefix(&site.folder, "11")).unwrap();
    let paths = site.folder.paths();
    assert!(matches!(site.final_backup(), Err(SendError::Shared { .. })));
    assert_eq!(site.folder.paths(), paths);
}

#[test]
fn a_fault_at_any_operation_damages_no_backup() {
    for op in 0.. {
        let mut site = Site::new();
        site.folder.die_at(site.folder.ops() + op);
        let ended = site.copy_ahead().and_then(|()| site.final_backup());
        for cut in CUTS {
            let left = site.folder.after(cut);
            let backups = catalog::list(&left, &key()).unwrap();
            assert!(
                backups.len() >= 2 + usize::from(ended.is_ok()),
                "op {op} {cut:?}"
            );
            for backup in backups {
                check_objects(&left, &backup.manifest.unwrap(), &mut |_, _| {}).unwrap();
            }
        }
        if ended.is_ok() {
            assert!(op > 20, "{op}");
            return;
        }
        site.folder.live();
        site.final_backup().unwrap();
        let newest = super::rig::manifest(&site.folder, &key(), None).unwrap();
        assert_eq!(newest.hooks(), 64, "op {op}");
        check_objects(&site.folder, &newest, &mut |_, _| {}).unwrap();
    }
}
