//! Postings, and their encoding as blocks of bit-packed columns.
//!
//! A *posting* is one entry of the search index. It says that some hook within a period has a *term*, the hash of a
//! value. The encoding is part of the format of a table. This file does no I/O.

use std::io;
use std::ops::Range;

use tantivy_bitpacker::{BitPacker, BitUnpacker, compute_num_bits};

use super::terms::Term;

/// The limit on the postings of a block.
pub(super) const BLOCK_POSTINGS: usize = 128;
/// The size of a column's lowest value.
const VALUE_BYTES: usize = 5;

/// Some hook of a period has a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Posting {
    pub(super) term: Term,
    /// The first and the last millisecond of the day.
    pub(super) period: [u32; 2],
}

impl Posting {
    fn duration(&self) -> u32 {
        self.period[1] - self.period[0]
    }
}

/// Joins the sorted postings of a term where the gap is no longer than either period. A term that most hooks
/// have then takes few postings.
pub(super) fn join(postings: &mut Vec<Posting>) {
    postings.dedup_by(|later, earlier| {
        let is_near = later.term == earlier.term
            && later.period[0] <= earlier.period[1] + 1 + later.duration().min(earlier.duration());
        if is_near {
            earlier.period[1] = earlier.period[1].max(later.period[1]);
        }
        is_near
    });
}

/// Appends the number of values, the bits of each, the lowest, and their differences from it.
fn pack(values: impl Iterator<Item = u64> + Clone, out: &mut Vec<u8>) -> io::Result<()> {
    let (mut count, mut min, mut max) = (0, u64::MAX, 0u64);
    for value in values.clone() {
        (count, min, max) = (count + 1, min.min(value), max.max(value));
    }
    let (bits, mut packer) = (compute_num_bits(max.saturating_sub(min)), BitPacker::new());
    out.extend_from_slice(&[count, bits]);
    out.extend_from_slice(&min.to_le_bytes()[..VALUE_BYTES]);
    for value in values {
        packer.write(value - min, bits, out)?;
    }
    packer.close(out)
}

fn unpack<'a>(bytes: &mut &'a [u8]) -> Option<impl Iterator<Item = u64> + use<'a>> {
    let all: &'a [u8] = bytes;
    let (head, data) = all.split_at_checked(2 + VALUE_BYTES)?;
    let (count, bits, mut min) = (head[0], head[1], [0; 8]);
    min[..VALUE_BYTES].copy_from_slice(&head[2..]);
    *bytes = data.get((usize::from(count) * usize::from(bits)).div_ceil(8)..)?;
    let unpacker = (usize::from(bits) <= 8 * VALUE_BYTES).then(|| BitUnpacker::new(bits))?;
    Some((0..u32::from(count)).map(move |at| u64::from_le_bytes(min) + unpacker.get(at, data)))
}

/// Appends four columns: the first term, the steps to the others, the first times with a bit that is set if a
/// duration follows, and those durations.
pub(super) fn encode(block: &[Posting], out: &mut Vec<u8>) -> io::Result<()> {
    let start = |own: &Posting| u64::from(own.period[0]) << 1 | u64::from(own.duration() > 0);
    let durations = block.iter().map(|own| u64::from(own.duration()));
    pack(block.iter().take(1).map(|own| own.term), out)?;
    pack(block.windows(2).map(|two| two[1].term - two[0].term), out)?;
    pack(block.iter().map(start), out)?;
    pack(durations.filter(|ms| *ms > 0), out)
}

/// The postings of `terms` in whole blocks. Returns `None` if a block is invalid.
pub(super) fn decode(mut bytes: &[u8], terms: Range<Term>) -> Option<Vec<Posting>> {
    let mut found = Vec::new();
    while !bytes.is_empty() {
        let (mut term, mut steps) = (unpack(&mut bytes)?.next()?, unpack(&mut bytes)?);
        let (starts, mut durations) = (unpack(&mut bytes)?, unpack(&mut bytes)?);
        if term >= terms.end {
            break;
        }
        let mut next_block = bytes;
        if !bytes.is_empty() && unpack(&mut next_block)?.next()? < terms.start {
            continue;
        }
        for start in starts {
            let duration = if start & 1 == 1 { durations.next()? } else { 0 };
            let period = [(start >> 1) as u32, ((start >> 1) + duration) as u32];
            found.extend(terms.contains(&term).then_some(Posting { term, period }));
            term += steps.next().unwrap_or(0);
        }
    }
    Some(found)
}
