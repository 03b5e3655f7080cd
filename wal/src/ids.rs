//! Identifier types and their arithmetic. Each is a newtype, so that they cannot be confused.

use std::fmt;
use std::num::NonZeroU32;

/// How far `next_seq` advances at every open. It exceeds the number of hooks that can be pending, so a seq
/// that was assigned but lost in a crash is never assigned again.
pub const SEQ_LEAP: u64 = 1 << 24;

/// The number of a hook within its shard. Seqs increase, but can have gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Seq(pub u64);

impl Seq {
    /// The seq after this one.
    pub fn next(self) -> Seq {
        Seq(self.0 + 1)
    }

    /// The first seq that an open may assign if the highest seq that it found is `self - 1`.
    pub fn leap(self) -> Seq {
        Seq(self.0 + SEQ_LEAP)
    }
}

/// Log sequence number: the number of a group frame within its shard. Every frame, even an empty one, takes
/// the next number. `Lsn(0)` means "before the first frame".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lsn(pub u64);

impl Lsn {
    /// The LSN of the frame after this one.
    pub fn next(self) -> Lsn {
        Lsn(self.0 + 1)
    }

    /// The LSN of the previous frame. Saturates at `Lsn(0)`.
    pub fn prev(self) -> Lsn {
        Lsn(self.0.saturating_sub(1))
    }
}

/// The number of a segment within its shard. It is never reused, even if starting the segment failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentId(pub u64);

/// The number of a shard in its store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardId(pub u16);

/// The shard-local number of a sink's `(tenant, source, name)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SinkNo(pub u16);

impl SegmentId {
    /// The number of the next segment.
    pub fn next(self) -> SegmentId {
        SegmentId(self.0 + 1)
    }
}

/// A position in the intake log's partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogOffset(pub u64);

/// A random number drawn each time a shard is opened. Copies of a store can assign the same seq
/// to different hooks, but a writer assigns each seq once, so writer and seq identify a hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct WriterId(NonZeroU32);

impl WriterId {
    /// The number, which is never 0.
    pub fn get(self) -> u32 {
        self.0.get()
    }

    pub(crate) fn from_random(random: u64) -> WriterId {
        WriterId(NonZeroU32::new((random >> 32) as u32).unwrap_or(NonZeroU32::MIN))
    }

    /// Zero stands for an unknown writer.
    pub(crate) fn decode(bytes: [u8; 4]) -> Option<WriterId> {
        NonZeroU32::new(u32::from_le_bytes(bytes)).map(WriterId)
    }

    pub(crate) fn encode(writer: Option<WriterId>) -> [u8; 4] {
        writer.map_or(0, |writer| writer.0.get()).to_le_bytes()
    }
}

/// The id of a hook, a UUIDv7. It stays the same through retries, replays and recovery.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HookId(pub [u8; 16]);

impl HookId {
    /// Parses the hyphenated (or plain 32 digit) form.
    pub fn parse(text: &str) -> Option<HookId> {
        let mut out = [0u8; 16];
        let mut nibbles = 0usize;
        for c in text.bytes() {
            if c == b'-' {
                continue;
            }
            let digit = (c as char).to_digit(16)? as u8;
            let byte = out.get_mut(nibbles / 2)?;
            *byte = (*byte << 4) | digit;
            nibbles += 1;
        }
        (nibbles == 32).then_some(HookId(out))
    }

    /// Writes the 36 byte hyphenated form.
    pub fn write_text(self, out: &mut [u8; 36]) {
        let pairs = crate::ids::hex_pairs(&self.0);
        *out = [b'-'; 36];
        out[..8].copy_from_slice(pairs[..4].as_flattened());
        out[9..13].copy_from_slice(pairs[4..6].as_flattened());
        out[14..18].copy_from_slice(pairs[6..8].as_flattened());
        out[19..23].copy_from_slice(pairs[8..10].as_flattened());
        out[24..].copy_from_slice(pairs[10..].as_flattened());
    }
}

impl fmt::Display for HookId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = [0u8; 36];
        self.write_text(&mut text);
        f.write_str(std::str::from_utf8(&text).unwrap_or("?"))
    }
}

impl fmt::Debug for HookId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

macro_rules! display_number {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    )*};
}
display_number!(Seq, Lsn, SegmentId, ShardId, SinkNo, LogOffset);

/// The lower-case hex digits of each byte. Uses no table, so that the compiler handles many bytes per instruction.
/// Inlined, it would handle them one by one.
#[inline(never)]
pub fn hex_pairs<const N: usize>(bytes: &[u8; N]) -> [[u8; 2]; N] {
    let mut pairs = [[0; 2]; N];
    for (pair, byte) in pairs.iter_mut().zip(bytes) {
        let values = u16::from(byte >> 4) | u16::from(byte & 15) << 8;
        let letters = (values + 0x0606) >> 4 & 0x0101;
        *pair = (values + 0x3030 + letters * 39).to_le_bytes();
    }
    pairs
}
