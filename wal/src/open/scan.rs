//! Scans the WAL at startup: follows the chain of segment headers and cuts, and verifies each frame.
//!
//! A sealed segment, one that a later header's cut refers to, must be intact up to that cut. The last segment
//! is read up to its first bad frame, and the rest of its slot is then searched for frames at every block.
//! Slots with a bad header are searched too, because the durable LSNs in their frames also count towards D,
//! the highest LSN recorded as durable.

mod doubtful;
mod frames;

use std::collections::VecDeque;
use std::rc::Rc;

use crate::checkpoint::SegmentNeed;
use crate::config::StoreConfig;
use crate::disk::{BLOCK_BYTES, Disk};
use crate::error::{Damage, OpenError};
use crate::format::frame::FrameHeader;
use crate::format::segment::{SEGMENT_DATA_OFFSET, SegmentHeader, store_tag};
use crate::host::Host;
use crate::ids::{Lsn, SegmentId, Seq};
use crate::open::decide::{Before, Decision, Piece, Place, decide};
use crate::open::fold::{apply_frame, first_new_seq};
use crate::open::reader::{FrameAt, SlotReader};
use crate::open::scan::doubtful::Doubtful;
use crate::open::survey::{FoundSlot, io_error};
use crate::slots::{SLOT_OVERWRITTEN, SlotNo};
use crate::state::State;
use crate::store::inner::LogEnd;
use crate::{DamageKind, planted};

/// An intact frame of the last segment that nothing scanned so far records as durable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TailFrame {
    pub(crate) header: FrameHeader,
    pub(crate) pos: u64,
}

/// The first damaged or missing frame of the WAL.
#[derive(Clone, Debug)]
struct Broken {
    piece: Piece,
    what: &'static str,
    file: Option<String>,
    segment: SegmentId,
    offset: u64,
    /// The LSN that was expected at this position.
    lsn: Lsn,
    /// The next seq before the damage.
    next_seq: Seq,
    /// The LSN and first new seq of the first intact frame after the damage.
    after: Option<(Lsn, Seq)>,
}

/// The result of scanning the WAL.
pub(crate) struct Scanned {
    pub(crate) state: State,
    /// D, the highest LSN that anything intact records as durable.
    pub(crate) claimed: Lsn,
    /// The LSN of the last frame that is kept.
    pub(crate) last_lsn: Lsn,
    /// The LSN for the next frame. The LSNs of fenced groups before a segment that is still empty are not
    /// reused, so that a recorded durable LSN always identifies one frame.
    pub(crate) next_lsn: Lsn,
    /// The start LSN of the checkpoint from which the scan began.
    pub(crate) start_lsn: Lsn,
    /// The end of the frames that are recorded as durable. It becomes the cut in the next segment header.
    pub(crate) end: LogEnd,
    /// The intact frames above D that are kept. They are in `unproven_slot`.
    pub(crate) unproven: Vec<TailFrame>,
    pub(crate) unproven_slot: Option<SlotNo>,
    pub(crate) frames_dropped: u64,
    pub(crate) frames_scanned: u64,
    pub(crate) bytes_scanned: u64,
    /// The scanned segments of the WAL, oldest first.
    pub(crate) chain: Vec<(SlotNo, SegmentHeader)>,
    /// The next seq according to the newest header or frame.
    pub(crate) next_seq: Seq,
    /// The segments before `chain`, back to the start of the older checkpoint, or to the start of the WAL if
    /// there is none.
    pub(crate) older: Vec<(SlotNo, SegmentHeader)>,
    /// The segments that the retained checkpoints need.
    pub(crate) needed: Vec<SegmentNeed>,
    /// Slots with a bad header and frames newer than the end of the WAL. The open does not overwrite them.
    pub(crate) set_aside: Vec<SlotNo>,
}

impl Scanned {
    /// Every segment of the WAL that a retained checkpoint needs, oldest first.
    pub(crate) fn log(&self) -> impl Iterator<Item = &(SlotNo, SegmentHeader)> {
        self.older.iter().chain(&self.chain)
    }
}

/// The starting point of a scan, taken from the checkpoint.
pub(crate) struct StartAt {
    pub(crate) state: State,
    /// The state already reflects the records up to this LSN.
    pub(crate) lsn: Lsn,
    /// The highest LSN that the checkpoint records as durable.
    pub(crate) claimed: Lsn,
    /// The WAL must be retained from this LSN on, as the fallback if the newest checkpoint is damaged.
    pub(crate) oldest_lsn: Lsn,
    /// The segments that the retained checkpoints need.
    pub(crate) needed: Vec<SegmentNeed>,
}

struct Scan<'a, D: Disk> {
    disk: &'a D,
    host: &'a Rc<dyn Host>,
    tag: u32,
    state: State,
    start_lsn: Lsn,
    claimed: Lsn,
    expected: Lsn,
    next_seq: Seq,
    ends: VecDeque<LogEnd>,
    tail: VecDeque<TailFrame>,
    broken: Option<Broken>,
    after_bad: u64,
    /// Damaged ranges that were skipped because the checkpoint covers them. They may contain live hooks.
    doubtful: Vec<Doubtful>,
    needed: Vec<SegmentNeed>,
    /// The slots without a valid header, each with the highest LSN found in it.
    strays: Vec<(SlotNo, Lsn)>,
    /// A slot without a valid header whose content is neither zeros nor recognizable frames.
    overwritten: Option<SlotNo>,
    frames_scanned: u64,
    bytes_scanned: u64,
}

/// The segments from the checkpoint's start to the newest header, oldest first. If a segment is missing, the
/// error holds the header that refers to it; if one is duplicated, its own header.
fn chain_of(
    slots: &[FoundSlot],
    start: Lsn,
) -> Result<Vec<(SlotNo, SegmentHeader)>, (Piece, SegmentHeader)> {
    let with = |segment: SegmentId| {
        slots.iter().filter_map(move |slot| {
            let header = slot.header().filter(|header| header.segment == segment)?;
            Some((slot.no, *header))
        })
    };
    let mut chain: Vec<(SlotNo, SegmentHeader)> = Vec::new();
    let newest = slots
        .iter()
        .filter_map(FoundSlot::header)
        .map(|header| header.segment)
        .max();
    let Some(mut wanted) = newest else {
        return Ok(chain);
    };
    loop {
        let mut found = with(wanted);
        let named_by = chain.last().map(|(_, header)| *header);
        match (found.next(), found.next(), named_by) {
            (Some(one), None, by) => {
                // IMPORTANT: segment numbers must decrease along the chain, or this loop might never end.
                if by.is_some_and(|by| one.1.segment >= by.segment || one.1.first_lsn > by.cut.lsn)
                {
                    return Err((Piece::Duplicate, one.1));
                }
                chain.push(one);
            }
            (Some(one), Some(_), _) => return Err((Piece::Duplicate, one.1)),
            (None, _, Some(by)) => return Err((Piece::Missing, by)),
            (None, _, None) => return Ok(chain),
        }
        let Some((_, header)) = chain.last() else {
            break;
        };
        if header.cut.segment.0 == 0 || header.cut.lsn <= start {
            break;
        }
        wanted = header.cut.segment;
    }
    chain.reverse();
    Ok(chain)
}

/// Scans the WAL from `from` to its end, and applies the intact frames to the state.
pub(crate) async fn scan<D: Disk>(
    disk: &D,
    host: &Rc<dyn Host>,
    config: &StoreConfig,
    slots: &[FoundSlot],
    from: StartAt,
) -> Result<Scanned, OpenError> {
    let mut scan = Scan {
        disk,
        host,
        tag: store_tag(&config.store_uuid, config.shard),
        next_seq: from.state.next_seq(),
        state: from.state,
        start_lsn: from.lsn,
        claimed: from.claimed,
        expected: from.lsn.next(),
        ends: VecDeque::new(),
        tail: VecDeque::new(),
        broken: None,
        after_bad: 0,
        doubtful: Vec::new(),
        needed: from.needed,
        strays: Vec::new(),
        overwritten: None,
        frames_scanned: 0,
        bytes_scanned: 0,
    };
    for header in slots.iter().filter_map(FoundSlot::header) {
        scan.claimed = scan.claimed.max(header.claims());
    }
    let chain = chain_of(slots, from.lsn).map_err(|(piece, by)| chain_broken(piece, &by))?;
    scan.check_start(&chain)?;
    // The older segments are not read, but their slots are not free. The older checkpoint needs them, and
    // without one they are the only fallback for the newest.
    let mut older = chain_of(slots, from.oldest_lsn.min(from.lsn)).unwrap_or_default();
    older.truncate(older.len().saturating_sub(chain.len()));
    let mut last_slot = None;
    for (at, (no, header)) in chain.iter().enumerate() {
        let sealed_by = chain.get(at + 1).map(|(_, next)| *next);
        let bytes = slots
            .iter()
            .find(|slot| slot.no == *no)
            .map_or(0, |slot| slot.bytes);
        scan.segment(*no, header, bytes, sealed_by.as_ref()).await?;
        last_slot = Some(*no);
    }
    let last_salt = chain.last().map(|(_, header)| header.salt);
    for slot in slots.iter().filter(|slot| slot.is_headless()) {
        let newest = scan.scan_headerless(slot, last_salt).await?;
        scan.strays.push((slot.no, newest));
    }
    scan.check_doubtful().await?;
    scan.conclude(chain, older, last_slot)
}

fn chain_broken(piece: Piece, by: &SegmentHeader) -> OpenError {
    // A header that refers to a segment also records it as durable.
    let (decision, label) = decide(piece, Place::Claimed, Before::Whole);
    debug_assert_eq!(decision, Decision::RefuseDamaged);
    let (segment, what) = match piece {
        Piece::Missing => (
            by.cut.segment,
            "a segment that a later one refers to is missing",
        ),
        _ => (by.segment, label),
    };
    OpenError::Damaged(Damage {
        kind: DamageKind::Data,
        what,
        file: None,
        segment: Some(segment),
        offset: by.cut.offset,
        lsns: Some((by.cut.lsn, by.cut.lsn)),
        seqs: None,
    })
}

impl<D: Disk> Scan<'_, D> {
    /// Checks that there is no gap between the checkpoint's start and the oldest segment.
    fn check_start(&mut self, chain: &[(SlotNo, SegmentHeader)]) -> Result<(), OpenError> {
        let Some((no, first)) = chain.first() else {
            return Ok(());
        };
        if first.cut.lsn > self.start_lsn {
            return Err(OpenError::Damaged(Damage {
                kind: DamageKind::Data,
                what: "the WAL before this segment is missing",
                file: Some(no.file_name()),
                segment: Some(first.segment),
                offset: 0,
                lsns: Some((self.start_lsn.next(), first.cut.lsn)),
                seqs: Some((self.next_seq, first.next_seq)),
            }));
        }
        self.ends.push_back(LogEnd {
            segment: first.cut.segment,
            offset: first.cut.offset,
            lsn: first.cut.lsn,
        });
        Ok(())
    }

    /// The error for the first damaged frame, if the decision table requires the open to fail.
    fn refusal(&self) -> Option<OpenError> {
        let broken = self.broken.as_ref()?;
        let place = if broken.lsn <= self.claimed {
            Place::Claimed
        } else {
            Place::Unclaimed
        };
        let (decision, _) = decide(broken.piece, place, Before::Whole);
        let mut refuses = decision == Decision::RefuseDamaged;
        refuses |= planted!(RefuseTornTail) && self.after_bad > 0;
        if !refuses || planted!(CutDamage) {
            return None;
        }
        let headless = self.strays.iter().find(|(_, newest)| *newest >= broken.lsn);
        if let (None, Some((slot, _))) = (broken.after, headless) {
            return Some(OpenError::Damaged(Damage {
                kind: DamageKind::Data,
                what: "segment header",
                file: Some(slot.file_name()),
                segment: None,
                offset: 0,
                lsns: Some((broken.lsn, self.claimed)),
                seqs: Some((broken.next_seq, Seq(u64::MAX))),
            }));
        }
        let last = broken
            .after
            .map_or(self.claimed, |(lsn, _)| lsn.prev().max(broken.lsn));
        let seqs_end = broken.after.map(|(_, seq)| seq);
        Some(OpenError::Damaged(Damage {
            kind: DamageKind::Data,
            what: broken.what,
            file: broken.file.clone(),
            segment: Some(broken.segment),
            offset: broken.offset,
            lsns: Some((broken.lsn, last)),
            seqs: Some((broken.next_seq, seqs_end.unwrap_or(Seq(u64::MAX)))),
        }))
    }

    fn conclude(
        mut self,
        chain: Vec<(SlotNo, SegmentHeader)>,
        older: Vec<(SlotNo, SegmentHeader)>,
        last_slot: Option<SlotNo>,
    ) -> Result<Scanned, OpenError> {
        if let Some(refusal) = self.refusal() {
            return Err(refusal);
        }
        if let Some(slot) = self.overwritten.filter(|_| !planted!(CutDamage)) {
            return Err(OpenError::Damaged(Damage {
                kind: DamageKind::SlotOverwritten,
                what: SLOT_OVERWRITTEN,
                file: Some(slot.file_name()),
                segment: None,
                offset: 0,
                lsns: None,
                seqs: Some((self.next_seq, Seq(u64::MAX))),
            }));
        }
        let last_lsn = self.ends.back().map_or(self.start_lsn, |end| end.lsn);
        if last_lsn < self.claimed && chain.is_empty() {
            return Err(OpenError::Damaged(Damage {
                kind: DamageKind::Data,
                what: "no segment header is intact, but frames are recorded as durable",
                file: None,
                segment: None,
                offset: 0,
                lsns: Some((last_lsn.next(), self.claimed)),
                seqs: None,
            }));
        }
        self.tail.retain(|tail| tail.header.lsn > self.claimed);
        while self.ends.get(1).is_some_and(|end| end.lsn <= self.claimed) {
            self.ends.pop_front();
        }
        // A WAL without segments continues after its checkpoint. The next cut records that LSN, so that the
        // new segment is not mistaken for the start of the WAL if the checkpoint is lost.
        let end = self.ends.front().copied().unwrap_or(LogEnd {
            lsn: self.start_lsn,
            ..LogEnd::default()
        });
        self.state.settle(last_lsn.max(self.start_lsn));
        let next_lsn = self.expected.max(last_lsn.max(self.start_lsn).next());
        Ok(Scanned {
            next_lsn,
            state: self.state,
            claimed: self.claimed,
            start_lsn: self.start_lsn,
            last_lsn: last_lsn.max(self.start_lsn),
            end,
            unproven: self.tail.into(),
            unproven_slot: last_slot,
            frames_dropped: self.after_bad,
            frames_scanned: self.frames_scanned,
            bytes_scanned: self.bytes_scanned,
            set_aside: self
                .strays
                .into_iter()
                .filter(|(_, newest)| *newest > last_lsn)
                .map(|(no, _)| no)
                .collect(),
            chain,
            older,
            next_seq: self.next_seq,
            needed: self.needed,
        })
    }
}
