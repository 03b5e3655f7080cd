//! The format of a hook's record in the log, and the reasons to skip a record.
//!
//! | part | content |
//! |---|---|
//! | value | the encoded hook, byte for byte as the local store holds it |
//! | key | the node id |
//! | `ankusa_intake_v` | `2` |
//! | `ankusa_intake_kind` | `hook`, `progress` or `probe` (reserved: `tombstone`) |
//! | `ankusa_intake_node` | the node id |
//! | `ankusa_intake_shard`, `_seq`, `_incarnation` | decimal |
//! | `ankusa_intake_id` | the hook id, 36 bytes, hyphenated |
//! | `ankusa_intake_tenant`, `_source` | for filtering and diagnosis, never authoritative |
//! | `ankusa_intake_sinks` | optional: the sinks that wanted the hook, separated by commas |
//! | `ankusa_intake_padding` | optional, on Kafka with zstd: random bytes that no reader uses |
//!
//! A probe has only the version, kind and node headers, and no value.
//!
//! A [`progress`] record has the same headers as a hook. Its seq is 0, its id is unique, and its tenant
//! and source are `-`.
//!
//! [`parse`] reverses [`RecordHead::headers`], and no input makes it panic. It ignores unknown
//! headers, so that adding one needs no new version. It never reads the value.

pub mod progress;
pub mod sinks;
#[cfg(test)]
mod tests;
mod text;

use text::{parse_decimal, parse_id, write_decimal, write_id};

/// The record version that this release writes, and the highest that it reads. Version 1 is another
/// product's envelope.
pub const VERSION: u32 = 2;
/// How many headers every hook record has.
pub const HEADERS: usize = 9;
/// The maximum size of a record without its value, for names of up to 64 bytes. A log counts this
/// overhead against its size limit.
pub const OVERHEAD_BYTES_MAX: usize = 768;
/// Seqs at or above this are invalid. No store reaches it, even with seq leaps, and the limit keeps
/// arithmetic on seqs from overflowing.
pub const SEQ_END: u64 = 1 << 43;

const H_VERSION: &str = "ankusa_intake_v";
const H_KIND: &str = "ankusa_intake_kind";
const H_NODE: &str = "ankusa_intake_node";
const H_SHARD: &str = "ankusa_intake_shard";
const H_SEQ: &str = "ankusa_intake_seq";
const H_ID: &str = "ankusa_intake_id";
const H_INCARNATION: &str = "ankusa_intake_incarnation";
const H_TENANT: &str = "ankusa_intake_tenant";
const H_SOURCE: &str = "ankusa_intake_source";

/// The header names, in the order they are written.
pub const NAMES: [&str; HEADERS] = [
    H_VERSION,
    H_KIND,
    H_NODE,
    H_SHARD,
    H_SEQ,
    H_ID,
    H_INCARNATION,
    H_TENANT,
    H_SOURCE,
];

/// What the value of a record is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The envelope of a hook.
    Hook,
    /// A [`progress::Progress`].
    Progress,
}

impl Kind {
    fn word(self) -> &'static [u8] {
        match self {
            Kind::Hook => b"hook",
            Kind::Progress => b"progress",
        }
    }
}

/// The headers of a record, which identify its shard and its hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHead<'a> {
    /// What the record's value is.
    pub kind: Kind,
    /// `intake.node_id`.
    pub node: &'a [u8],
    /// Shard number.
    pub shard: u16,
    /// Seq within the shard.
    pub seq: u64,
    /// Hook id.
    pub id: [u8; 16],
    /// The incarnation of the store that assigned the seq, or 0 if unknown.
    pub incarnation: u32,
    /// The hook's tenant, or `default` if it has none.
    pub tenant: &'a [u8],
    /// The name of the hook's source.
    pub source: &'a [u8],
}

/// Why a replay skips a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Skip {
    /// It has no version header, so another program wrote it.
    Foreign,
    /// It belongs to another node.
    OtherNode,
    /// It has version 1, which is another product's envelope and holds no hook of this one.
    OlderVersion,
    /// It is a probe, which has no content.
    Probe,
    /// Its kind is one that this release does not read.
    OtherKind,
    /// It is a hook of a newer version. A newer release can read it, so the offset must stay below
    /// it.
    NewerHook {
        /// The record's format version.
        version: u32,
    },
    /// It has a newer version and is not a hook.
    NewerOther {
        /// The record's format version.
        version: u32,
    },
    /// It belongs to this node, but the named header is missing or invalid.
    Malformed(&'static str),
}

impl Skip {
    /// The labels of records whose version or kind this release does not know.
    pub const UNKNOWN: [&str; 4] = ["older_version", "other_kind", "newer_hook", "newer_other"];

    /// The label used by metrics and logs.
    pub fn label(self) -> &'static str {
        match self {
            Skip::Foreign => "foreign",
            Skip::OtherNode => "other_node",
            Skip::OlderVersion => "older_version",
            Skip::Probe => "probe",
            Skip::OtherKind => "other_kind",
            Skip::NewerHook { .. } => "newer_hook",
            Skip::NewerOther { .. } => "newer_other",
            Skip::Malformed(_) => "malformed",
        }
    }
}

/// A reusable buffer for the formatted header values of one record.
pub struct HeaderRoom {
    shard: [u8; 20],
    seq: [u8; 20],
    incarnation: [u8; 20],
    id: [u8; 36],
}

impl Default for HeaderRoom {
    fn default() -> HeaderRoom {
        HeaderRoom {
            shard: [0; 20],
            seq: [0; 20],
            incarnation: [0; 20],
            id: [0; 36],
        }
    }
}

impl RecordHead<'_> {
    /// The header values in the order of [`NAMES`], borrowed from `self` or formatted into `room`.
    pub fn headers<'r>(&'r self, room: &'r mut HeaderRoom) -> [&'r [u8]; HEADERS] {
        let shard_len = write_decimal(u64::from(self.shard), &mut room.shard);
        let seq_len = write_decimal(self.seq, &mut room.seq);
        let incarnation_len = write_decimal(u64::from(self.incarnation), &mut room.incarnation);
        write_id(self.id, &mut room.id);
        [
            b"2",
            self.kind.word(),
            self.node,
            &room.shard[..shard_len],
            &room.seq[..seq_len],
            &room.id,
            &room.incarnation[..incarnation_len],
            self.tenant,
            self.source,
        ]
    }

    /// An upper bound on the record's size without its value: the key, the headers and the framing.
    pub fn overhead_bytes(&self) -> usize {
        let names: usize = NAMES.iter().map(|n| n.len()).sum();
        // The constants cover the id, the three numbers, the fixed values, and the framing of the
        // record and its nine headers.
        names + 2 * self.node.len() + self.tenant.len() + self.source.len() + 36 + 60 + 9 + 128
    }
}

/// The header values of a probe, for the first three of [`NAMES`].
pub fn probe_headers(node: &[u8]) -> [&[u8]; 3] {
    [b"2", b"probe", node]
}

/// Parses the headers of a record, or returns why a replay for `node` skips it.
///
/// After the presence of a version header, the node id is checked first. Another node's newer
/// records therefore never hold back this node's offset.
pub fn parse<'a>(
    headers: impl Iterator<Item = (&'a str, Option<&'a [u8]>)>,
    node: &[u8],
) -> Result<RecordHead<'a>, Skip> {
    let mut found: [Option<&'a [u8]>; HEADERS] = [None; HEADERS];
    let mut repeated = None;
    for (name, value) in headers {
        let Some(at) = NAMES.iter().position(|known| *known == name) else {
            continue;
        };
        if found[at].is_some() {
            repeated = repeated.or(Some(NAMES[at]));
        }
        found[at] = Some(value.unwrap_or_default());
    }
    let [
        version,
        kind,
        of,
        shard,
        seq,
        id,
        incarnation,
        tenant,
        source,
    ] = found;
    let version = version.ok_or(Skip::Foreign)?;
    if of.is_some_and(|of| of != node) {
        return Err(Skip::OtherNode);
    }
    let version = parse_decimal(version)
        .and_then(|v| u32::try_from(v).ok())
        .ok_or(Skip::Malformed(H_VERSION))?;
    let is_hook = kind == Some(b"hook");
    if version < VERSION {
        return Err(Skip::OlderVersion);
    }
    if version > VERSION {
        return Err(match is_hook {
            true => Skip::NewerHook { version },
            false => Skip::NewerOther { version },
        });
    }
    let kind = match kind {
        Some(b"hook") => Kind::Hook,
        Some(b"progress") => Kind::Progress,
        Some(b"probe") => return Err(Skip::Probe),
        Some(_) => return Err(Skip::OtherKind),
        None => return Err(Skip::Malformed(H_KIND)),
    };
    if let Some(name) = repeated {
        return Err(Skip::Malformed(name));
    }
    let number =
        |value: Option<&[u8]>, name| value.and_then(parse_decimal).ok_or(Skip::Malformed(name));
    let narrow = |value: u64, name| u32::try_from(value).map_err(|_| Skip::Malformed(name));
    Ok(RecordHead {
        kind,
        node: of.ok_or(Skip::Malformed(H_NODE))?,
        shard: u16::try_from(number(shard, H_SHARD)?).map_err(|_| Skip::Malformed(H_SHARD))?,
        seq: number(seq, H_SEQ)?,
        id: id.and_then(parse_id).ok_or(Skip::Malformed(H_ID))?,
        incarnation: narrow(number(incarnation, H_INCARNATION)?, H_INCARNATION)?,
        tenant: tenant.unwrap_or_default(),
        source: source.unwrap_or_default(),
    })
}
