//! Builds a group by encoding records directly into the buffer that is written to disk.
//!
//! A hook's body is checksummed and copied once, from the request into this buffer. Nothing is allocated per hook.
//!
//! A shard builds one group at a time, on its core. Nothing in the group is applied to the index or written until
//! it is submitted. A hook's record consists of a header, an *extra part* with its sinks and the hash of its dedupe
//! key, and the envelope.
//!
//! The *envelope* is the stored form of a hook: its ID and headers, and then its body. The store's *queue* has
//! the records that wait for a group, such as delivery results. *Store format 2* is the version of the files
//! that has key-value tables and quarantined hooks.

use std::rc::Rc;

use crate::disk::{BLOCK_BYTES, Disk, IO_BYTES_MAX};
use crate::format::envelope::{self, Envelope, EnvelopeLen};
use crate::format::frame::{FRAME_HEADER_BYTES, PayloadSum};
use crate::format::padded;
use crate::format::record::{self as codec, RECORD_FLAG_RELOCATED, RECORD_HEADER_BYTES, kind};
use crate::format::row::KeyedRow;
use crate::hook::{HookDraft, HookExtra};
use crate::ids::{SegmentId, Seq, WriterId};
use crate::record::Record;
use crate::state::{Deferred, Holds};
use crate::store::inner::OpenStore;

impl HookDraft<'_> {
    /// Bytes that the hook's record takes in a group.
    pub fn record_bytes(&self) -> usize {
        codec::hook_len(&self.extra, envelope::encoded_len(self))
    }
}

/// The buffer in which a group is built.
pub(crate) enum Body<D: Disk> {
    /// An aligned buffer that is written as it is.
    Aligned(D::Buf),
    /// A heap buffer for a group that is larger than one write.
    Large(Vec<u8>),
}

impl<D: Disk> Body<D> {
    fn bytes(&self) -> &[u8] {
        match self {
            Body::Aligned(buf) => buf.as_ref(),
            Body::Large(bytes) => bytes,
        }
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        match self {
            Body::Aligned(buf) => buf.as_mut(),
            Body::Large(bytes) => bytes,
        }
    }
}

/// The [`Entry::extra_or_index`] of a record that takes effect only when the group is durable.
pub(crate) const DEFERRED: u32 = u32::MAX;

/// The position and kind of one record in the group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    /// Offset of the record in the frame.
    pub(crate) offset: u32,
    /// Length of the record, including its header.
    pub(crate) len: u32,
    /// For a hook, the size of its extra part. For another record, its index in `others`, or `DEFERRED`.
    pub(crate) extra_or_index: u32,
    /// The seq of a hook, or `None` for another record.
    pub(crate) seq: Option<Seq>,
}

/// A group being built. If it is dropped without being submitted, the seqs that it took are never given to other
/// hooks, because its hooks may have been published already.
pub struct GroupBuilder<D: Disk> {
    inner: Rc<OpenStore<D>>,
    /// The segment that the group was begun for. If a fence starts another one, the group must be dropped.
    pub(crate) segment: SegmentId,
    pub(crate) body: Option<Body<D>>,
    /// The offset of the frame in the buffer. It is one block if a segment header is written with the frame,
    /// and otherwise 0.
    pub(crate) start: usize,
    /// The end of the last record, relative to the start of the frame.
    pub(crate) end: usize,
    /// The size limit of the group.
    limit: usize,
    /// The size limit for a group with a single large record: the space left in the segment.
    limit_single: usize,
    pub(crate) entries: Vec<Entry>,
    /// The records other than hooks that are applied when the group is submitted.
    pub(crate) others: Vec<Record>,
    /// The changes that are applied only when the group is durable.
    pub(crate) deferred: Vec<Deferred>,
    /// Records that end at or before this offset fit regardless of the group limits.
    reserved_end: usize,
    pub(crate) sum: PayloadSum,
    /// Holds the part of a hook record before the body while its checksum is computed.
    pub(crate) scratch: Vec<u8>,
    /// The number of records at the start of `others` that came from the store's queue.
    from_queue: usize,
    /// The hook whose body is being copied in steps, if any.
    partial: Option<Partial>,
}

/// The progress of a hook that is added in steps.
struct Partial {
    seq: Seq,
    extra_bytes: usize,
    len: usize,
    /// The number of bytes of the record copied so far.
    filled: usize,
    /// The checksum of the bytes copied so far.
    crc: crc32fast::Hasher,
}

/// Encodes the extra part and the envelope up to the body, leaving space for the record header.
fn encode_hook_head(
    draft: &HookDraft<'_>,
    seq: Seq,
    writer: WriterId,
    len: &EnvelopeLen,
    out: &mut [u8],
) {
    let out = &mut out[RECORD_HEADER_BYTES..];
    let extra_bytes = codec::encode_extra(&draft.extra, out);
    envelope::encode_head(draft, len, seq, &mut out[extra_bytes..]);
    envelope::assign(&mut out[extra_bytes..], seq, writer);
}

impl<D: Disk> GroupBuilder<D> {
    pub(crate) fn new(
        inner: Rc<OpenStore<D>>,
        planned_bytes: usize,
        headroom: usize,
        limit: usize,
        limit_single: usize,
        entries: Vec<Entry>,
    ) -> GroupBuilder<D> {
        let planned = padded(headroom + FRAME_HEADER_BYTES + planned_bytes).max(BLOCK_BYTES);
        // A group of many records stops at the limit, which fits in one write. Only a single large record
        // exceeds it, and then `planned_bytes` includes that record.
        let wanted = if planned_bytes <= inner.config.group_bytes_max {
            planned.min(headroom + limit)
        } else {
            planned
        };
        let body = if wanted <= IO_BYTES_MAX {
            Body::Aligned(inner.disk.alloc(wanted))
        } else {
            Body::Large(vec![0; wanted])
        };
        GroupBuilder {
            inner,
            segment: SegmentId::default(),
            body: Some(body),
            start: headroom,
            end: FRAME_HEADER_BYTES,
            limit,
            limit_single,
            entries,
            others: Vec::new(),
            deferred: Vec::new(),
            reserved_end: 0,
            sum: PayloadSum::default(),
            scratch: Vec::new(),
            from_queue: 0,
            partial: None,
        }
    }

    /// Adds records from the store's queue, to which they return if the group is dropped. The group must be
    /// empty.
    pub(crate) fn records_from_queue(&mut self, records: Vec<Record>) {
        assert!(self.entries.is_empty(), "queued records go first");
        for (index, record) in records.iter().enumerate() {
            self.encode_other(record, index);
            self.from_queue += 1;
        }
        self.others = records;
    }

    /// Adds a new hook to the group and returns its seq. The hook is durable only when the store reports the group
    /// as durable.
    ///
    /// # Panics
    /// If the record does not [fit](GroupBuilder::fits).
    pub fn hook(&mut self, draft: &HookDraft<'_>) -> Seq {
        let (seq, writer) = (self.inner.take_seq(), self.inner.writer_id);
        let extra_bytes = codec::extra_len(&draft.extra);
        let envelope = EnvelopeLen::of(draft);
        let head = RECORD_HEADER_BYTES + extra_bytes + envelope.head;
        let len = head + draft.body.len();
        // NOTE: compute the checksum over the source bytes, and assemble the head in a scratch buffer that is
        // in the CPU cache. Reading the copy right after writing it stalls until the stores complete: for the
        // bodies alone, that costs a quarter of the time of a 256 KiB group.
        let mut scratch = std::mem::take(&mut self.scratch);
        scratch.resize(head, 0);
        encode_hook_head(draft, seq, writer, &envelope, &mut scratch);
        codec::write_header(kind::HOOK, 0, extra_bytes, len, &mut scratch);
        let mut crc = crc32fast::Hasher::new();
        crc.update(&scratch[codec::RECORD_CRC_BYTES..]);
        crc.update(draft.body);
        let crc = crc.finalize();
        scratch[..codec::RECORD_CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
        let out = self.room(len);
        out[..head].copy_from_slice(&scratch);
        out[head..].copy_from_slice(draft.body);
        self.scratch = scratch;
        self.push(crc, len, extra_bytes, Some(seq));
        seq
    }

    /// Like [`GroupBuilder::hook`], but leaves the body to [`GroupBuilder::hook_step`], which copies and
    /// checksums it in steps so that the caller can yield in between. Until the last step, the hook is not
    /// part of the group and nothing else may be added.
    ///
    /// # Panics
    /// If the record does not [fit](GroupBuilder::fits).
    pub fn hook_begin(&mut self, draft: &HookDraft<'_>) -> Seq {
        let (seq, writer) = (self.inner.take_seq(), self.inner.writer_id);
        let extra_bytes = codec::extra_len(&draft.extra);
        let envelope = EnvelopeLen::of(draft);
        let head = RECORD_HEADER_BYTES + extra_bytes + envelope.head;
        let len = head + draft.body.len();
        let out = self.room(len);
        encode_hook_head(draft, seq, writer, &envelope, &mut out[..head]);
        codec::write_header(kind::HOOK, 0, extra_bytes, len, out);
        let mut crc = crc32fast::Hasher::new();
        crc.update(&out[codec::RECORD_CRC_BYTES..head]);
        self.partial = Some(Partial {
            seq,
            extra_bytes,
            len,
            filled: head,
            crc,
        });
        seq
    }

    /// Copies up to `bytes_max` more bytes of the body of the hook that was begun. Returns the hook's seq
    /// when the body is complete. Pass the draft's whole body in every call.
    ///
    /// # Panics
    /// If no hook was begun, or if `body` belongs to another hook.
    pub fn hook_step(&mut self, body: &[u8], bytes_max: usize) -> Option<Seq> {
        let Some(mut partial) = self.partial.take() else {
            panic!("a step of no hook");
        };
        let done = body.len().checked_sub(partial.len - partial.filled);
        let Some(done) = done else {
            panic!("the body of another hook");
        };
        let bytes = &body[done..body.len().min(done.saturating_add(bytes_max))];
        let out = self.room(partial.len);
        out[partial.filled..partial.filled + bytes.len()].copy_from_slice(bytes);
        partial.crc.update(bytes);
        partial.filled += bytes.len();
        if partial.filled < partial.len {
            self.partial = Some(partial);
            return None;
        }
        let crc = partial.crc.finalize();
        out[..codec::RECORD_CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
        self.push(crc, partial.len, partial.extra_bytes, Some(partial.seq));
        Some(partial.seq)
    }

    /// Adds a hook that already has a seq and an envelope: a carried hook, a hook that recovery has read from the
    /// intake log, or a relocated hook. If the hook is live, the index moves to this copy once the group is
    /// durable. If its seq is finished, the record has no effect.
    ///
    /// # Panics
    /// If the record does not fit, or if the envelope contains another seq.
    pub fn hook_again(&mut self, seq: Seq, envelope: &[u8], extra: &HookExtra<'_>) {
        self.hook_again_begin(seq, envelope, extra);
        self.hook_step(envelope, usize::MAX);
    }

    /// Like [`GroupBuilder::hook_again`], but leaves the envelope to [`GroupBuilder::hook_step`], which
    /// copies and checksums it as if it were a body.
    ///
    /// # Panics
    /// As [`GroupBuilder::hook_again`].
    pub(crate) fn hook_again_begin(&mut self, seq: Seq, envelope: &[u8], extra: &HookExtra<'_>) {
        let state = self.inner.state.borrow();
        let flags = match state.slot_of_seq(seq).and_then(|slot| state.hook(slot)) {
            Some(hook) if hook.holds.has(Holds::QUARANTINE) => {
                RECORD_FLAG_RELOCATED | codec::RECORD_FLAG_QUARANTINED
            }
            Some(_) => RECORD_FLAG_RELOCATED,
            None => 0,
        };
        drop(state);
        self.begin_envelope(seq, envelope, extra, flags);
    }

    /// Adds a quarantined hook under a new seq, which the envelope must carry. The hook stays until its entry in
    /// the table [`crate::TableId::QUARANTINE`] is deleted or an ordinary hook with its id is stored. Requires
    /// store format 2.
    ///
    /// # Panics
    /// As [`GroupBuilder::hook_again`].
    pub fn quarantined_hook(&mut self, seq: Seq, envelope: &[u8]) {
        let flags = codec::RECORD_FLAG_QUARANTINED;
        self.begin_envelope(seq, envelope, &HookExtra::default(), flags);
        self.hook_step(envelope, usize::MAX);
    }

    fn begin_envelope(&mut self, seq: Seq, envelope: &[u8], extra: &HookExtra<'_>, flags: u8) {
        let is_of_it = Envelope::parse(envelope).is_ok_and(|e| e.seq == seq);
        assert!(is_of_it, "envelope of another seq");
        self.inner.raise_seq(seq.next());
        let extra_bytes = codec::extra_len(extra);
        let head = RECORD_HEADER_BYTES + extra_bytes;
        let len = head + envelope.len();
        let out = self.room(len);
        codec::encode_extra(extra, &mut out[RECORD_HEADER_BYTES..]);
        codec::write_header(kind::HOOK, flags, extra_bytes, len, out);
        let mut crc = crc32fast::Hasher::new();
        crc.update(&out[codec::RECORD_CRC_BYTES..head]);
        self.partial = Some(Partial {
            seq,
            extra_bytes,
            len,
            filled: head,
            crc,
        });
    }

    /// Adds a record other than a hook. [`Record::NextSeq`] raises the store's next seq immediately. If the group
    /// is fenced, the record goes to the store's queue like an [enqueued](crate::Store::enqueue) one. Offsets,
    /// watermarks and `Resequenced` records, which note that recovery has stored a hook under a new seq, are
    /// rolled back instead, because they may refer to rolled-back hooks.
    ///
    /// # Panics
    /// If the record does not fit.
    pub fn record(&mut self, record: Record) {
        self.encode_other(&record, self.others.len());
        self.others.push(record);
    }

    /// Encodes the record that will be at `index` in `others`.
    fn encode_other(&mut self, record: &Record, index: usize) {
        if let Record::NextSeq(seq) = record {
            self.inner.raise_seq(*seq);
        }
        let len = codec::record_len(record);
        let crc = codec::encode_record(record, self.room(len));
        self.push(crc, len, index, None);
    }

    /// Adds a change to one of the store's key-value tables, such as that of the quarantine. It takes effect when
    /// the group is durable, and is dropped if the group is fenced. Requires store format 2.
    ///
    /// # Panics
    /// If the record does not fit.
    pub fn row(&mut self, row: KeyedRow) {
        let len = row.record_bytes();
        let crc = row.encode(self.room(len));
        self.deferred.push(Deferred::Row(row));
        self.push(crc, len, DEFERRED as usize, None);
    }

    /// Adds an audit, lifecycle or counters record that takes effect together with the group's [table
    /// changes](GroupBuilder::row): when the group is durable, or not at all. Other kinds are added as by
    /// [`GroupBuilder::record`].
    ///
    /// # Panics
    /// If the record does not fit.
    pub fn record_with_rows(&mut self, record: Record) {
        if !matches!(
            record,
            Record::Audit(_) | Record::Lifecycle(_) | Record::Counters(_)
        ) {
            return self.record(record);
        }
        let len = codec::record_len(&record);
        let crc = codec::encode_record(&record, self.room(len));
        self.deferred.push(Deferred::Record(record));
        self.push(crc, len, DEFERRED as usize, None);
    }

    /// Lifts the group's limits on bytes and records for the next `bytes` of records, which must be committed
    /// together. Returns false if the segment has no space for them.
    pub fn reserve(&mut self, bytes: usize) -> bool {
        let end = self.end.saturating_add(bytes);
        if end > self.limit_single {
            return false;
        }
        self.reserved_end = end;
        true
    }

    /// Whether a record of `encoded_bytes`, including its header, fits into this group. The caller's first
    /// record may exceed the group's size limit, as long as it fits into the segment.
    pub fn fits(&self, encoded_bytes: usize) -> bool {
        let end = self.end.saturating_add(encoded_bytes);
        if self.entries.len() == self.from_queue || end <= self.reserved_end {
            return end <= self.limit_single;
        }
        self.entries.len() < self.inner.config.group_records_max && end <= self.limit
    }

    /// The number of records added so far.
    pub fn records(&self) -> usize {
        self.entries.len()
    }

    /// The size of the frame so far, including its header but not its padding.
    pub fn bytes(&self) -> usize {
        self.end
    }

    /// The encoded envelope of a hook in this group, for publishing to the intake log.
    pub fn envelope_of(&self, seq: Seq) -> Option<&[u8]> {
        let at = self
            .entries
            .binary_search_by_key(&Some(seq), |entry| entry.seq)
            .ok();
        // NOTE: the entries are sorted only if the group has nothing but new hooks, so fall back to a scan.
        let entry = match at {
            Some(at) => self.entries.get(at)?,
            None => self.entries.iter().find(|entry| entry.seq == Some(seq))?,
        };
        let from = self.start + entry.offset as usize;
        let head = RECORD_HEADER_BYTES + entry.extra_or_index as usize;
        self.body
            .as_ref()?
            .bytes()
            .get(from + head..from + entry.len as usize)
    }

    /// The seqs and encoded envelopes of the group's hooks in order, for publishing to the intake log. The
    /// first `skipped` records are left out.
    pub fn hooks(&self, skipped: usize) -> impl Iterator<Item = (Seq, &[u8])> {
        let bytes = self.body.as_ref().map_or(&[][..], Body::bytes);
        let hook = move |entry: &Entry| {
            let from = self.start + entry.offset as usize;
            let head = RECORD_HEADER_BYTES + entry.extra_or_index as usize;
            let envelope = bytes.get(from + head..from + entry.len as usize)?;
            Some((entry.seq?, envelope))
        };
        self.entries.iter().skip(skipped).filter_map(hook)
    }

    fn push(&mut self, crc: u32, len: usize, extra_or_index: usize, seq: Option<Seq>) {
        assert!(
            self.partial.is_none(),
            "a record in the middle of a large hook"
        );
        self.sum.add(crc);
        self.entries.push(Entry {
            offset: self.end as u32,
            len: len as u32,
            extra_or_index: extra_or_index as u32,
            seq,
        });
        self.end += len;
    }

    /// Returns the next `len` bytes of the buffer, growing it if the planned size was too small.
    fn room(&mut self, len: usize) -> &mut [u8] {
        assert!(
            self.fits(len),
            "a record of {len} bytes does not fit into the group"
        );
        let from = self.start + self.end;
        let need = from + len;
        let have = self.body.as_ref().map_or(0, |body| body.bytes().len());
        if need > have {
            self.grow(need);
        }
        match &mut self.body {
            Some(body) => &mut body.bytes_mut()[from..need],
            // Only submitting takes the body, and it consumes the builder.
            None => unreachable!("group already submitted"),
        }
    }

    fn grow(&mut self, need: usize) {
        let wanted = if need <= IO_BYTES_MAX {
            padded(need.next_power_of_two()).min(IO_BYTES_MAX)
        } else {
            padded(need)
        };
        let used = self.start + self.end;
        let Some(old) = self.body.take() else { return };
        self.body = Some(match old {
            Body::Aligned(old) if wanted <= IO_BYTES_MAX => {
                let mut buf = self.inner.disk.alloc(wanted);
                buf.as_mut()[..used].copy_from_slice(&old.as_ref()[..used]);
                Body::Aligned(buf)
            }
            Body::Aligned(old) => {
                let mut bytes = vec![0; padded(need)];
                bytes[..used].copy_from_slice(&old.as_ref()[..used]);
                Body::Large(bytes)
            }
            Body::Large(mut old) => {
                old.resize(padded(need), 0);
                Body::Large(old)
            }
        });
    }

    pub(crate) fn store(&self) -> &Rc<OpenStore<D>> {
        &self.inner
    }

    /// Like [`GroupBuilder::hook_again`], for a copy that the store's hourly counters must not count as a newly
    /// accepted hook.
    pub fn add_copy(&mut self, seq: Seq, envelope: &[u8], extra: &HookExtra<'_>, kind: CopyKind) {
        let flags = match kind {
            CopyKind::Replayed => codec::RECORD_FLAG_REPLAYED,
            CopyKind::TakenOver => codec::RECORD_FLAG_TAKEN_OVER,
            CopyKind::QuarantineTakenOver => {
                codec::RECORD_FLAG_TAKEN_OVER | codec::RECORD_FLAG_QUARANTINED
            }
        };
        self.begin_envelope(seq, envelope, extra, flags);
        self.hook_step(envelope, usize::MAX);
    }
}

impl<D: Disk> Drop for GroupBuilder<D> {
    fn drop(&mut self) {
        let mut queued = std::mem::take(&mut self.others);
        queued.truncate(if self.body.is_some() {
            self.from_queue
        } else {
            0
        });
        let entries = std::mem::take(&mut self.entries);
        self.inner
            .end_building(entries, std::mem::take(&mut self.scratch), queued);
    }
}

/// Why a hook that was already accepted or quarantined is stored under a new seq.
#[derive(Clone, Copy, Debug)]
pub enum CopyKind {
    /// A replay delivers it again, or to another sink.
    Replayed,
    /// It comes from another node.
    TakenOver,
    /// It comes from another node's quarantine.
    QuarantineTakenOver,
}
