//! The carried records of one shard: what is known of each, and which are due for what.
//!
//! An entry is here from the moment one half of its record failed (or, for a hook that the log
//! lost, from when it is fed) until both halves are confirmed. It leaves no other way, but one: what is
//! durable here and refused by the log for good is set aside, and the caller keeps its seq. Three
//! indexes: seq, id, dedupe hash. Its envelope is a copy of its own, so that one small entry never
//! keeps a whole group's buffer.
//!
//! | state | done | next |
//! |---|---|---|
//! | half local | local | republish |
//! | half log | log | write the local half |
//! | both pending | neither | write the local half, then republish |
//!
//! A *stuck* entry is past its deadline, or permanently refused by the log: its fleet claim was
//! released, it is counted and goes on like any other. One that the log does not confirm in time while it
//! confirms others (too large for the way there) is taken for refused: else it would keep the others,
//! the breaker and a boot waiting for ever. Bounded by the ceilings that admission keeps.
//! Pure; owned by its shard.

mod entry;
#[cfg(test)]
mod tests;

pub use entry::{Done, Entry, Kept};

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ankusa_wal::{HookId, LogOffset, Seq, mutations};

use self::entry::{Doubts, Way};
use crate::dedupe::claims::{Held, Hold};

/// A permanently refused record is tried again after this long.
pub const REFUSED_AGAIN_US: u64 = 60_000_000;

/// Of the oldest entries, as many are looked at for one to speak of.
const LATE_LOOKED_AT: usize = 64;

/// What a half that was done led to.
#[derive(Debug)]
pub enum Progress {
    /// There is no such entry (any more).
    Unknown,
    /// The other half is missing still.
    Half,
    /// Complete: it left the set.
    Complete(Box<Entry>),
}

/// Whose a failure is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whose {
    /// The record's, or that of one that travelled with it: for good.
    Record,
    /// The log's.
    Log,
    /// Nobody can say: no answer in time. How far the log is known to reach.
    Unknown(Option<LogOffset>),
}

/// What became of a republish that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// Back in line.
    No,
    /// To be tried by itself.
    RetryAlone,
    /// By itself and for good: stuck. The fleet claim to release, where it had not been.
    Stuck(Option<Held>),
    /// Not in time, again and again, while others were confirmed. Its fleet claim is kept until its deadline.
    Unanswered,
}

/// The carried records of a shard.
#[derive(Debug, Default)]
pub struct PendingSet {
    entries: BTreeMap<Seq, Entry>,
    by_id: HashMap<HookId, Seq, foldhash::fast::RandomState>,
    by_key: HashMap<[u8; 16], Seq, foldhash::fast::RandomState>,
    /// Local half done, log half to be published with others, alone, or again at a time.
    due_together: BTreeSet<Seq>,
    due_alone: BTreeSet<Seq>,
    due_refused: BTreeSet<(u64, Seq)>,
    /// Where the next publish with others begins: behind what failed last.
    from: Seq,
    /// Failed by themselves so often that they say nothing of the log.
    doubtful: BTreeSet<Seq>,
    /// The last one published went by itself: next time it is the others' turn.
    was_alone: bool,
    /// The last one that did.
    alone: Seq,
    /// Local half to be written.
    due_local: BTreeSet<Seq>,
    /// Not durable here, with what caps the offset.
    local_missing: BTreeMap<Seq, LogOffset>,
    /// Not confirmed in the log.
    unconfirmed: BTreeSet<Seq>,
    unconfirmed_stuck: BTreeSet<Seq>,
    /// By age: those that may still become stuck, and all.
    hopeful: BTreeSet<(u64, Seq)>,
    ages: BTreeSet<(u64, Seq)>,
    quota_bytes: u64,
}

impl PendingSet {
    /// Carries a record. One that is carried already keeps its entry, with what both know to be
    /// done; then false.
    pub fn carry(&mut self, seq: Seq, kept: Kept, local: bool, log: bool) -> bool {
        assert!(!(local && log), "a complete record is not carried");
        if let Some(entry) = self.entries.get_mut(&seq) {
            assert_eq!(entry.kept.id, kept.id, "two hooks with one seq");
            return false;
        }
        self.by_id.insert(kept.id, seq);
        if let Some(hash) = kept.dedupe_hash {
            self.by_key.insert(hash, seq);
        }
        self.hopeful.insert((kept.first_us, seq));
        self.ages.insert((kept.first_us, seq));
        self.quota_bytes += kept.quota_bytes;
        if !local {
            self.local_missing.insert(seq, kept.floor);
        }
        if !log {
            self.unconfirmed.insert(seq);
        }
        let entry = Entry {
            kept,
            local,
            log,
            way: Way::Together,
            doubts: Doubts::default(),
            busy: false,
            stuck: false,
            held: None,
        };
        self.entries.insert(seq, entry);
        self.line_up(seq);
        true
    }

    /// Puts an entry that is not busy where it is due.
    fn line_up(&mut self, seq: Seq) {
        let Some(entry) = self.entries.get(&seq) else {
            return;
        };
        match (entry.local, entry.way) {
            (false, _) => self.due_local.insert(seq),
            (true, Way::Together) => self.due_together.insert(seq),
            (true, Way::Alone) => self.due_alone.insert(seq),
            (true, Way::Refused(again_us)) => self.due_refused.insert((again_us, seq)),
        };
    }

    fn leave_line(&mut self, seq: Seq, way: Way) {
        self.due_local.remove(&seq);
        match way {
            Way::Together => self.due_together.remove(&seq),
            Way::Alone => self.due_alone.remove(&seq),
            Way::Refused(again_us) => self.due_refused.remove(&(again_us, seq)),
        };
    }

    /// The claim of a carried hook is kept with it.
    pub fn hold(&mut self, id: HookId, held: Held) -> Hold {
        let entry = self.by_id.get(&id).and_then(|s| self.entries.get_mut(s));
        match entry {
            Some(entry) => {
                entry.held = Some(held);
                Hold::Held
            }
            None => Hold::Completed,
        }
    }

    /// The log has the record.
    pub fn confirmed(&mut self, seq: Seq) -> Progress {
        let Some(entry) = self.entries.get_mut(&seq) else {
            return Progress::Unknown;
        };
        entry.log = true;
        self.unconfirmed.remove(&seq);
        self.unconfirmed_stuck.remove(&seq);
        self.after_half(seq)
    }

    /// The record is durable here.
    pub fn landed(&mut self, seq: Seq) -> Progress {
        let Some(entry) = self.entries.get_mut(&seq) else {
            return Progress::Unknown;
        };
        entry.local = true;
        entry.busy = false;
        self.local_missing.remove(&seq);
        self.after_half(seq)
    }

    fn after_half(&mut self, seq: Seq) -> Progress {
        let Some(entry) = self.entries.get(&seq) else {
            return Progress::Unknown;
        };
        let (complete, way, busy) = (entry.local && entry.log, entry.way, entry.busy);
        self.leave_line(seq, way);
        if complete {
            return match self.remove(seq) {
                Some(entry) => Progress::Complete(Box::new(entry)),
                None => Progress::Unknown,
            };
        }
        if !busy {
            self.line_up(seq);
        }
        Progress::Half
    }

    fn remove(&mut self, seq: Seq) -> Option<Entry> {
        let entry = self.entries.remove(&seq)?;
        if self.by_id.get(&entry.kept.id) == Some(&seq) {
            self.by_id.remove(&entry.kept.id);
        }
        if let Some(hash) = entry.kept.dedupe_hash
            && self.by_key.get(&hash) == Some(&seq)
        {
            self.by_key.remove(&hash);
        }
        self.doubtful.remove(&seq);
        self.hopeful.remove(&(entry.kept.first_us, seq));
        self.ages.remove(&(entry.kept.first_us, seq));
        self.quota_bytes -= entry.kept.quota_bytes;
        Some(entry)
    }

    /// A republish of it failed, when it travelled `alone` or with others. Nothing is assumed: it may
    /// have landed.
    pub fn failed(&mut self, seq: Seq, whose: Whose, alone: bool, now_us: u64) -> Refused {
        let Some(entry) = self.entries.get_mut(&seq) else {
            return Refused::No;
        };
        entry.busy = false;
        if let (Whose::Unknown(head), true) = (whose, alone) {
            entry.doubts.add(head);
            if entry.doubts.is_any() {
                self.doubtful.insert(seq);
            }
        }
        let refused = match (whose, alone) {
            (Whose::Record, false) => {
                entry.way = Way::Alone;
                Refused::RetryAlone
            }
            (Whose::Record, true) => {
                entry.way = Way::Refused(now_us + REFUSED_AGAIN_US);
                Refused::Stuck(self.stick(seq))
            }
            _ if entry.doubts.are_certain() => {
                entry.way = Way::Refused(now_us + REFUSED_AGAIN_US);
                self.doubtful.remove(&seq);
                Refused::Unanswered
            }
            _ => {
                self.from = Seq(seq.0 + 1);
                Refused::No
            }
        };
        if mutations::is("drop_permanent") && matches!(refused, Refused::Stuck(_)) {
            self.unconfirmed_stuck.remove(&seq);
            self.remove(seq);
        }
        self.line_up(seq);
        refused
    }

    /// Whether it says nothing of the log that this one fails.
    pub fn is_doubtful(&self, seq: Seq) -> bool {
        let entry = self.entries.get(&seq);
        entry.is_some_and(|entry| entry.doubts.is_any())
    }

    /// The log did not take it before: it goes by itself, and says nothing of the log.
    pub fn was_refused(&mut self, seq: Seq) {
        let Some(entry) = self.entries.get_mut(&seq) else {
            return;
        };
        entry.doubts = Doubts::CERTAIN;
        let way = std::mem::replace(&mut entry.way, Way::Alone);
        self.leave_line(seq, way);
        self.line_up(seq);
    }

    /// Marks it stuck. The fleet claim to release, the first time.
    pub fn stick(&mut self, seq: Seq) -> Option<Held> {
        let entry = self.entries.get_mut(&seq)?;
        self.hopeful.remove(&(entry.kept.first_us, seq));
        if std::mem::replace(&mut entry.stuck, true) {
            return None;
        }
        if !entry.log {
            self.unconfirmed.remove(&seq);
            self.unconfirmed_stuck.insert(seq);
        }
        entry.held
    }

    /// Marks as stuck what is older than the deadline, so many at a time. The fleet claims to release, and
    /// whether there are more.
    pub fn expire(&mut self, now_us: u64, deadline_us: u64, most: usize) -> (Vec<Held>, bool) {
        let mut released = Vec::new();
        for _ in 0..most {
            let first = self.hopeful.first().copied();
            match first.filter(|(first_us, _)| now_us.saturating_sub(*first_us) >= deadline_us) {
                Some((_, seq)) => released.extend(self.stick(seq)),
                None => return (released, false),
            }
        }
        (released, true)
    }

    /// Takes what is to be published next: up to so many records and bytes together, or one that
    /// must go by itself (then true). They are busy until they are confirmed or failed.
    pub fn take_log(
        &mut self,
        now_us: u64,
        records_max: usize,
        bytes_max: usize,
    ) -> (Vec<Seq>, bool) {
        // In turns, or many that are refused again and again would hold up the rest for ever.
        let is_others_turn = std::mem::take(&mut self.was_alone) && !self.due_together.is_empty();
        if !is_others_turn && let Some(seq) = self.take_alone(now_us) {
            self.was_alone = true;
            return (vec![seq], true);
        }
        let (behind, before) = (self.from.., ..self.from);
        let due = self.due_together.range(behind);
        let due = due.chain(self.due_together.range(before));
        let taken = self.take(due, records_max, bytes_max);
        for seq in &taken {
            self.due_together.remove(seq);
        }
        self.make_busy(&taken);
        (taken, false)
    }

    fn take_alone(&mut self, now_us: u64) -> Option<Seq> {
        let seq = match self.due_alone.pop_first() {
            Some(seq) => seq,
            None => {
                let first = self.due_refused.first().copied();
                let first = first.filter(|(at, _)| *at <= now_us)?;
                self.due_refused.remove(&first);
                first.1
            }
        };
        self.make_busy(&[seq]);
        self.alone = seq;
        Some(seq)
    }

    /// Takes what is to be written here next. Busy until [`PendingSet::landed`] or
    /// [`PendingSet::put_back`].
    pub fn take_local(&mut self, records_max: usize, bytes_max: usize) -> Vec<Seq> {
        let taken = self.take(self.due_local.iter(), records_max, bytes_max);
        for seq in &taken {
            self.due_local.remove(seq);
        }
        self.make_busy(&taken);
        taken
    }

    fn take<'a>(
        &self,
        due: impl Iterator<Item = &'a Seq>,
        records_max: usize,
        bytes_max: usize,
    ) -> Vec<Seq> {
        let (mut taken, mut bytes) = (Vec::new(), 0);
        for seq in due.take(records_max.max(1)) {
            let len = self.entries.get(seq).map_or(0, |e| e.kept.envelope.len());
            if !taken.is_empty() && bytes + len > bytes_max {
                break;
            }
            bytes += len;
            taken.push(*seq);
        }
        taken
    }

    fn make_busy(&mut self, seqs: &[Seq]) {
        for seq in seqs {
            if let Some(entry) = self.entries.get_mut(seq) {
                entry.busy = true;
            }
        }
    }

    /// Lets go of an entry that the log refused by itself and that is not on its way again: its bytes
    /// are in the store. The caller names its seq from now on.
    pub fn set_aside(&mut self, seq: Seq) -> Option<Entry> {
        let entry = self.entries.get(&seq)?;
        if !entry.local || entry.busy || !entry.is_refused() {
            return None;
        }
        self.leave_line(seq, entry.way);
        self.unconfirmed.remove(&seq);
        self.unconfirmed_stuck.remove(&seq);
        self.remove(seq)
    }

    /// It was not written after all.
    pub fn put_back(&mut self, seq: Seq) {
        if let Some(entry) = self.entries.get_mut(&seq) {
            entry.busy = false;
            self.line_up(seq);
        }
    }

    /// The log lost what it held: what it confirmed counts no more.
    pub fn log_went_back(&mut self) {
        // An entry whose log half is done is here for its local half.
        for (seq, floor) in &mut self.local_missing {
            *floor = LogOffset(0);
            let Some(entry) = self.entries.get_mut(seq) else {
                continue;
            };
            if std::mem::replace(&mut entry.log, false) {
                match entry.stuck {
                    true => self.unconfirmed_stuck.insert(*seq),
                    false => self.unconfirmed.insert(*seq),
                };
            }
        }
    }

    /// The entry of a seq.
    pub fn get(&self, seq: Seq) -> Option<&Entry> {
        self.entries.get(&seq)
    }

    /// The entry of a hook.
    pub fn by_id(&self, id: HookId) -> Option<(Seq, &Entry)> {
        let seq = *self.by_id.get(&id)?;
        Some((seq, self.entries.get(&seq)?))
    }

    /// The newest entry with this dedupe hash.
    pub fn by_key(&self, hash: &[u8; 16]) -> Option<(Seq, &Entry)> {
        let seq = *self.by_key.get(hash)?;
        Some((seq, self.entries.get(&seq)?))
    }

    /// Claims that are held and not given up, of `most` entries from a seq on; where to go on.
    pub fn held(&self, from: Seq, most: usize) -> (Vec<Held>, Option<Seq>) {
        let mut entries = self.entries.range(from..);
        let some = entries.by_ref().take(most);
        let held = some.filter(|(_, e)| !e.stuck).filter_map(|(_, e)| e.held);
        (held.collect(), entries.next().map(|(seq, _)| *seq))
    }

    /// The lowest seq that the log has not confirmed and that is not stuck.
    pub fn lowest_unconfirmed(&self) -> Option<Seq> {
        self.unconfirmed.first().copied()
    }

    /// Stuck seqs that the log has not confirmed, ascending.
    pub fn stuck_unconfirmed(&self) -> impl Iterator<Item = Seq> + '_ {
        self.unconfirmed_stuck.iter().copied()
    }

    /// What caps the offset: the lowest floor of what is not durable here.
    pub fn floor(&self) -> Option<LogOffset> {
        // NOTE: floors rise with seqs: both are given in the order of handing over, and a log that
        // went back sets them all to 0.
        self.local_missing.values().next().copied()
    }

    /// Entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Stuck entries.
    pub fn stuck(&self) -> usize {
        self.entries.len() - self.hopeful.len()
    }

    /// Bytes that entries count against the ceiling.
    pub fn quota_bytes(&self) -> u64 {
        self.quota_bytes
    }

    /// When the oldest entry's request was whole.
    pub fn oldest_us(&self) -> Option<u64> {
        self.ages.first().map(|(first_us, _)| *first_us)
    }

    /// An entry that is past its deadline, not refused and not on its way, among the oldest.
    pub fn late(&self) -> Option<Seq> {
        let mut oldest = self.ages.iter().take(LATE_LOOKED_AT);
        let is_late = |seq: &Seq| {
            let entry = self.entries.get(seq);
            entry.is_some_and(|entry| entry.stuck && !entry.is_refused() && !entry.busy)
        };
        oldest.find_map(|(_, seq)| is_late(seq).then_some(*seq))
    }

    /// Entries that fail by themselves again and again: whether it is them or the log is to be found out.
    pub fn doubtful(&self) -> usize {
        self.doubtful.len()
    }

    /// Entries that a republish is due for, or out for, those refused for good not among them.
    pub fn probes(&self) -> usize {
        let alone = self.entries.get(&self.alone);
        let is_out = alone.is_some_and(|entry| entry.busy && entry.is_refused());
        let refused = self.due_refused.len() + usize::from(is_out);
        let unpublished = self.local_missing.len();
        (self.entries.len() - refused).saturating_sub(unpublished)
    }

    /// Whether anything is due for a publish or a write now.
    pub fn is_due(&self, now_us: u64) -> bool {
        let refused = self.due_refused.first();
        !(self.due_together.is_empty() && self.due_alone.is_empty() && self.due_local.is_empty())
            || refused.is_some_and(|(at, _)| *at <= now_us)
    }
}
