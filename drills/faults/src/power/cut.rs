//! Computes which unflushed writes survive a power cut.
//!
//! The functions are pure and seeded. The unit is a sector of 512 bytes.

use std::collections::HashSet;
use std::time::Instant;

use super::device::{Marks, SECTOR_BYTES, Write};
use super::pages::Pages;
use crate::ledger::sha256;
use crate::rng::Rng;

/// Which unflushed sectors survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CutKind {
    /// No sector.
    None,
    /// Every sector.
    All,
    /// Each sector with probability one half, with the writes applied in random order.
    Half,
    /// The sectors before a random point.
    Prefix,
    /// The sectors from a random point on, so newer writes survive without older ones.
    Suffix,
    /// All but one write.
    AllButOne,
    /// Only the last write.
    OnlyLast,
    /// The first or the second half of each write.
    Halves,
}

impl CutKind {
    /// All kinds.
    pub const EVERY: [CutKind; 8] = [
        CutKind::None,
        CutKind::Half,
        CutKind::Suffix,
        CutKind::Halves,
        CutKind::OnlyLast,
        CutKind::Prefix,
        CutKind::AllButOne,
        CutKind::All,
    ];

    /// Its name in reports.
    pub fn name(self) -> &'static str {
        match self {
            CutKind::None => "none",
            CutKind::All => "all",
            CutKind::Half => "half",
            CutKind::Prefix => "prefix",
            CutKind::Suffix => "suffix",
            CutKind::AllButOne => "all-but-one",
            CutKind::OnlyLast => "only-last",
            CutKind::Halves => "halves",
        }
    }
}

/// When to cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// A write has arrived and has not completed.
    Write,
    /// A flush has arrived.
    FlushArrived,
    /// A flush is about to take effect. This is the last moment at which its writes can be lost.
    FlushEnding,
}

impl Moment {
    /// All moments.
    pub const EVERY: [Moment; 3] = [Moment::FlushEnding, Moment::Write, Moment::FlushArrived];
}

/// A request for a cut.
#[derive(Clone, Debug)]
pub struct CutOrder {
    /// What survives.
    pub kind: CutKind,
    /// When to cut.
    pub moment: Moment,
    /// The seed that selects the surviving sectors.
    pub seed: u64,
    /// The minimum number of groups in the device's cache.
    pub groups_min: usize,
    /// After this time, the cut no longer waits for `groups_min`.
    pub not_after: Instant,
}

/// A completed cut.
pub struct Cut {
    /// What survived.
    pub kind: CutKind,
    /// When the cut was taken.
    pub moment: Moment,
    /// The ack and delivery counts at the cut.
    pub marks: Marks,
    /// The disk's content after the cut.
    pub image: Pages,
    /// The number of unflushed groups.
    pub groups: usize,
    /// The number of unflushed writes.
    pub writes: usize,
    /// The number of unflushed sectors.
    pub sectors: usize,
    /// The number of sectors lost.
    pub sectors_lost: usize,
    /// The redeliveries allowed for a node that starts on the image, including those of earlier restarts.
    pub again: usize,
}

/// Returns the disk's content after a cut, the number of sectors lost, and the number of unflushed sectors.
pub fn crash_image(
    stable: &Pages,
    unflushed: &[Write],
    kind: CutKind,
    rng: &mut Rng,
) -> (Pages, usize, usize) {
    let mut image = stable.clone();
    let total: usize = unflushed.iter().map(sectors_of).sum();
    let edge = rng.range(0, total as u64) as usize;
    let odd = rng.range(0, unflushed.len().saturating_sub(1) as u64) as usize;
    let mut order: Vec<usize> = (0..unflushed.len()).collect();
    if kind == CutKind::Half {
        for i in (1..order.len()).rev() {
            order.swap(i, rng.range(0, i as u64) as usize);
        }
    }
    let firsts: Vec<usize> = unflushed
        .iter()
        .scan(0, |at, write| {
            let first = *at;
            *at += sectors_of(write);
            Some(first)
        })
        .collect();
    let mut kept = 0;
    for at in order {
        let write = &unflushed[at];
        let (first, sectors) = (firsts[at], sectors_of(write));
        let upper = rng.one_in(2);
        for (i, data) in write.data.chunks(SECTOR_BYTES).enumerate() {
            let survives = match kind {
                CutKind::None => false,
                CutKind::All => true,
                CutKind::Half => rng.one_in(2),
                CutKind::Prefix => first + i < edge,
                CutKind::Suffix => first + i >= edge,
                CutKind::AllButOne => at != odd,
                CutKind::OnlyLast => at + 1 == unflushed.len(),
                CutKind::Halves => (i >= sectors / 2) == upper,
            };
            if survives {
                image.write(write.offset + (i * SECTOR_BYTES) as u64, data);
                kept += 1;
            }
        }
    }
    (image, total - kept, total)
}

/// The random tries per wanted subset. The limit is needed because a few sectors have few distinct subsets.
const DRAWS: usize = 10;

/// Returns up to `wanted` images, each with a subset of the unflushed writes. They differ from each other and
/// from `stable`.
pub fn parts(
    stable: &Pages,
    unflushed: &[Write],
    wanted: usize,
    rng: &mut Rng,
) -> Vec<(CutKind, Pages)> {
    // These kinds have only one outcome each.
    let whole = [CutKind::All, CutKind::OnlyLast];
    let drawn = [
        CutKind::Half,
        CutKind::Prefix,
        CutKind::Half,
        CutKind::Suffix,
        CutKind::Half,
        CutKind::AllButOne,
        CutKind::Half,
        CutKind::Halves,
    ];
    let mut known = HashSet::from([fingerprint(stable, unflushed)]);
    let mut parts = Vec::new();
    let kinds = whole.iter().chain(drawn.iter().cycle());
    for kind in kinds.take(wanted * DRAWS) {
        if parts.len() == wanted || unflushed.is_empty() {
            break;
        }
        let (image, ..) = crash_image(stable, unflushed, *kind, rng);
        if known.insert(fingerprint(&image, unflushed)) {
            parts.push((*kind, image));
        }
    }
    parts
}

/// Hashes the content of `image` in the ranges that `unflushed` writes to.
fn fingerprint(image: &Pages, unflushed: &[Write]) -> Vec<u8> {
    let mut all = Vec::new();
    for write in unflushed {
        let mut bytes = vec![0; write.data.len()];
        image.read(write.offset, &mut bytes);
        all.extend_from_slice(&sha256(&bytes));
    }
    all
}

fn sectors_of(write: &Write) -> usize {
    write.data.len().div_ceil(SECTOR_BYTES)
}
