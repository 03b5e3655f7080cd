//! Fuzzes opening a shard with corrupt files.
//!
//! An in-memory store is filled once and killed. Each input corrupts a copy of its files and opens the copy.
//! If the first byte is odd, the frames' checksums are recomputed afterwards. Every five bytes after it
//! describe one corruption; see `apply`.
//!
//! - Opening terminates, in bounded memory.
//! - Every readable hook is unaltered, unless the checksums were recomputed.
//! - Opening the result again gives the same hooks.
//! - One changed byte never silently loses a hook that a later group marks as durable.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::future::poll_fn;

use ankusa_wal::disk::sim::{SimDisk, SimDiskConfig, SimImage};
use ankusa_wal::sim::SimWorld;
use ankusa_wal::{
    HookDraft, HookExtra, HookId, OpenError, Outcome, Seq, SinkNo, Store, StoreConfig, Verification,
};

use crate::memory;

const BLOCK: usize = 4096;
/// The memory limit of an open: three slots of 64 KiB, their read buffers and copies, and the store.
const OPEN_BYTES_MAX: usize = 8 << 20;

/// The envelope of each live hook, or `None` if it is unreadable.
type Hooks = BTreeMap<Seq, Option<Vec<u8>>>;

/// The intact store that each input corrupts.
struct Kept {
    image: SimImage,
    /// Every hook written to the store.
    hooks: Hooks,
    /// The live hooks in groups that a later group marks as durable.
    claimed: Vec<Seq>,
}

thread_local! {
    static KEPT: OnceCell<Kept> = const { OnceCell::new() };
}

/// Panics if `input` violates one of the module's properties.
pub fn check(input: &[u8]) {
    KEPT.with(|kept| check_with(kept.get_or_init(make), input));
}

fn check_with(kept: &Kept, input: &[u8]) {
    let Some((flags, rest)) = input.split_first() else {
        return;
    };
    let is_resealed = flags % 2 == 1;
    let mut image = kept.image.clone();
    let (damage, _) = rest.as_chunks::<5>();
    let mut changed_bytes = 0;
    for one in damage {
        // Change at most one byte unless resealing, because two changes could cancel out in a checksum.
        if is_resealed || changed_bytes == 0 || !changes_a_byte(one) {
            changed_bytes += usize::from(changes_a_byte(one));
            apply(one, &mut image);
        }
    }
    if is_resealed {
        reseal(&mut image);
    }
    let Ok((hooks, after)) = memory::within(OPEN_BYTES_MAX, || open(&image)) else {
        return;
    };
    if !is_resealed {
        for (seq, envelope) in hooks.iter().filter(|(_, envelope)| envelope.is_some()) {
            assert_eq!(kept.hooks.get(seq), Some(envelope), "hook {seq} is another");
        }
        if damage.len() == 1 && changed_bytes == 1 {
            let lost = kept.claimed.iter().find(|seq| !hooks.contains_key(seq));
            assert_eq!(lost, None, "lost in silence");
        }
    }
    let again = open(&after).map(|(hooks, _)| hooks);
    assert_eq!(again.ok(), Some(hooks), "another store at the next open");
}

fn changes_a_byte(damage: &[u8; 5]) -> bool {
    damage[0] % 6 < 2
}

/// Applies one corruption. Its five bytes are the kind, the file, the offset (two bytes) and a value.
fn apply(&[what, file, high, low, value]: &[u8; 5], image: &mut SimImage) {
    let names = image.names();
    let Some(name) = names.get(usize::from(file) % names.len().max(1)) else {
        return;
    };
    let at = usize::from(high) << 8 | usize::from(low);
    let (block, sector) = (at / BLOCK * BLOCK, at / 512 * 512);
    let file = image.read(name).unwrap_or_default();
    match what % 6 {
        0 | 1 => {
            image.flip(name, at as u64, value.max(1));
        }
        // Zeroed sectors, as if they were never written.
        2 => {
            let len = (usize::from(value) * 512).min(file.len().saturating_sub(sector));
            image.overwrite(name, sector as u64, &vec![0; len]);
        }
        // A block written to the wrong place.
        3 => {
            let from = usize::from(value) % 16 * BLOCK;
            if let Some(wrong) = file.get(from..from + BLOCK) {
                image.overwrite(name, block as u64, wrong);
            }
        }
        4 => {
            image.truncate(name, at as u64);
        }
        _ => {
            image.remove(name);
        }
    }
}

/// Recomputes the checksums of every frame, so that corrupt fields and records pass them.
fn reseal(image: &mut SimImage) {
    for name in image.names().iter().filter(|name| name.ends_with(".wal")) {
        let mut file = image.read(name).unwrap_or_default();
        for block in 0..file.len() / BLOCK {
            reseal_frame(&mut file[block * BLOCK..]);
        }
        image.put(name, &file);
    }
}

/// Recomputes the checksums of one frame, using the layout in `wal/storage.md`.
fn reseal_frame(bytes: &mut [u8]) {
    if !bytes.starts_with(b"ANKAGRP1") {
        return;
    }
    let number = |bytes: &[u8], at: usize| {
        let four = bytes.get(at..at + 4).and_then(|four| four.try_into().ok());
        four.map_or(0, u32::from_le_bytes) as usize
    };
    let (payload_bytes, records) = (number(bytes, 32), number(bytes, 36));
    let mut sums = crc32fast::Hasher::new();
    let mut at = 64;
    let end = (64 + payload_bytes).min(bytes.len());
    for _ in 0..records.min(64) {
        let len = 16 + number(bytes, at + 4);
        let Some(record) = bytes.get_mut(at..at + len).filter(|_| at + len <= end) else {
            break;
        };
        let sum = crc32fast::hash(&record[4..]).to_le_bytes();
        record[..4].copy_from_slice(&sum);
        sums.update(&sum);
        at += len;
    }
    bytes[40..44].copy_from_slice(&sums.finalize().to_le_bytes());
    let sum = crc32fast::hash(&bytes[..60]).to_le_bytes();
    bytes[60..64].copy_from_slice(&sum);
}

fn config() -> StoreConfig {
    StoreConfig {
        store_uuid: *b"store-of-a-fuzz!",
        segment_bytes: 64 << 10,
        group_bytes_max: 32 << 10,
        group_records_max: 64,
        min_free_bytes: 0,
        cache_bytes_max: 0,
        checkpoint_segments: 1 << 20,
        relocate_below_percent: 0,
        ..StoreConfig::default()
    }
}

/// A process that opened the store.
struct Process {
    world: SimWorld,
    disk: SimDisk,
    store: Store<SimDisk>,
}

impl Process {
    fn start(image: &SimImage) -> Result<Process, OpenError> {
        let world = SimWorld::new(1);
        let disk = SimDisk::with_image(&world, SimDiskConfig::new(1), image);
        let opening = Store::open(disk.clone(), world.host(), config());
        match world.block_on(opening).expect("an open ends") {
            Ok((store, _)) => Ok(Process { world, disk, store }),
            Err(error) => {
                world.crash();
                Err(error)
            }
        }
    }

    fn hooks(&self) -> Hooks {
        let state = self.store.state();
        let seqs: Vec<Seq> = state
            .hooks()
            .filter_map(|slot| Some(state.hook(slot)?.seq))
            .collect();
        drop(state);
        let read = |seq: Seq| {
            let read = self
                .world
                .block_on(self.store.read(seq))
                .expect("a read ends");
            (seq, read.ok().map(|envelope| envelope.to_vec()))
        };
        seqs.into_iter().map(read).collect()
    }

    fn files(&self) -> SimImage {
        self.disk.snapshot().as_seen()
    }

    /// Writes one group of two hooks and waits until it is durable.
    fn put(&self, first: u8) -> Vec<Seq> {
        let group = async {
            let mut group = loop {
                match self.store.try_begin() {
                    Some(group) => break group,
                    None => poll_fn(|cx| self.store.poll_ready(cx)).await,
                }
            };
            let seqs = [first, first + 1].map(|number| group.hook(&draft(&[number; 16])));
            self.store.submit(group);
            let settled = poll_fn(|cx| self.store.poll_settled(cx)).await;
            assert_eq!(settled.outcome, Outcome::Durable);
            seqs.to_vec()
        };
        self.world.block_on(group).expect("a group ends")
    }
}

impl Drop for Process {
    /// Breaks the reference cycle of tasks, store and world, which would otherwise leak.
    fn drop(&mut self) {
        self.world.crash();
    }
}

/// Opens the store. Returns its live hooks and the files that it leaves.
fn open(image: &SimImage) -> Result<(Hooks, SimImage), OpenError> {
    let process = Process::start(image)?;
    Ok((process.hooks(), process.files()))
}

/// Builds the intact store in two runs. The first takes a checkpoint, and neither stops cleanly.
fn make() -> Kept {
    let first = Process::start(&SimImage::default()).expect("an empty directory");
    let mut seqs = [first.put(10), first.put(20)].concat();
    let checkpoint = first.world.block_on(first.store.checkpoint());
    checkpoint
        .expect("a checkpoint ends")
        .expect("a checkpoint");
    seqs.extend(first.put(30));
    let second = Process::start(&first.files()).expect("what a store left");
    seqs.extend([second.put(40), second.put(50)].concat());
    let claimed = seqs.clone();
    second.put(60);
    Kept {
        image: second.files(),
        hooks: second.hooks(),
        claimed,
    }
}

fn draft(id: &[u8; 16]) -> HookDraft<'_> {
    HookDraft {
        id: HookId(*id),
        received_at_ms: 1_767_225_600_000,
        tenant: b"acme",
        source: b"github",
        method: b"POST",
        target: b"/in?x=1",
        headers: &[(b"x-event" as &[u8], b"push" as &[u8])],
        content_type: b"application/json",
        body: id,
        dedupe_key: Some(id),
        dedupe_ttl_s: 60,
        verification: Verification::Verified,
        client: ([127, 0, 0, 1], 4000).into(),
        extra: HookExtra {
            sinks: &[SinkNo(3)],
            dedupe_hash: Some(*id),
            archive: false,
            log: false,
        },
    }
}
