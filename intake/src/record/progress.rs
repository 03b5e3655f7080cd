//! The value of a progress record: the deliveries that one shard has ended since its previous record.
//!
//! The value is JSON. A reader ignores members that it does not know:
//!
//! ```json
//! {"at_ms":1800000000000,"since_ms":1799999999600,"incarnation":2,"ends":[
//!   {"writer":7,"tenant":"default","source":"payments","sink":"app","end":0,"seqs":[900,3,2,1]}]}
//! ```
//!
//! `seqs` alternates between a number of seqs to skip and a number of seqs that have ended, starting
//! at seq 0. The example names 900, 901, 902 and 905. No I/O.

use ankusa_wal::Seq;
use ankusa_wal::state::SeqSet;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The limit on the value of a record.
pub const BYTES_MAX: usize = 256 << 10;
/// The number of the end "delivered".
pub const DELIVERED: u8 = 0;
/// The number of the end "erased".
pub const ERASED: u8 = 6;

/// Upper bounds on the JSON of a record without entries, and of an entry without names and seqs.
const RECORD_BYTES: usize = 112;
const ENTRY_BYTES: usize = 96;

/// The names of a sink.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SinkNames {
    /// The tenant of the source.
    pub tenant: String,
    /// The source of the sink.
    pub source: String,
    /// The sink's own name.
    pub sink: String,
}

impl SinkNames {
    /// Copies the names.
    pub fn new(tenant: &[u8], source: &[u8], sink: &[u8]) -> SinkNames {
        let [tenant, source, sink] =
            [tenant, source, sink].map(|name| String::from_utf8_lossy(name).into_owned());
        SinkNames {
            tenant,
            source,
            sink,
        }
    }

    /// The names that a store has for a sink number.
    pub fn of(name: &ankusa_wal::SinkName) -> SinkNames {
        SinkNames::new(&name.tenant, &name.source, &name.name)
    }
}

/// The hooks of one writer whose deliveries to one sink have ended in the same way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ends {
    /// The writer id in the hooks' envelopes.
    pub writer: u32,
    /// The sink of the deliveries.
    pub names: SinkNames,
    /// The number under which a store records this end, such as [`DELIVERED`].
    pub end: u8,
    /// The seqs of the hooks.
    pub seqs: SeqSet,
}

/// The content of a progress record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The deliveries had ended by this time, in Unix milliseconds.
    pub at_ms: u64,
    /// None had ended before this time. 0 if it is not known.
    pub since_ms: u64,
    /// The incarnation of the store that has ended them, which rises with every replacement. 0 if it is not known.
    pub incarnation: u32,
    /// The deliveries.
    pub ends: Vec<Ends>,
}

/// Why the value of a progress record cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum InvalidProgress {
    /// It is larger than [`BYTES_MAX`].
    #[error("it is too large")]
    TooLarge,
    /// It is not JSON of the expected form.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// A list of seqs is not made of pairs, has an empty range, or overflows.
    #[error("its seqs are invalid")]
    Seqs,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    at_ms: u64,
    #[serde(default)]
    since_ms: u64,
    #[serde(default)]
    incarnation: u32,
    ends: Vec<StoredEnds>,
}

#[derive(Serialize, Deserialize)]
struct StoredEnds {
    writer: u32,
    #[serde(flatten)]
    names: SinkNames,
    end: u8,
    seqs: Vec<u64>,
}

/// The length of a number in a JSON array, with its comma.
fn json_bytes(number: u64) -> usize {
    number.checked_ilog10().unwrap_or(0) as usize + 2
}

impl Progress {
    /// The value of the record. The seqs that do not fit into `bytes_max` are left out.
    pub fn encode(self, bytes_max: usize) -> Bytes {
        let bytes_max = bytes_max.min(BYTES_MAX);
        let mut room = bytes_max.saturating_sub(RECORD_BYTES);
        let mut stored = Stored {
            at_ms: self.at_ms,
            since_ms: self.since_ms,
            incarnation: self.incarnation,
            ends: Vec::new(),
        };
        for ends in self.ends {
            let names = ends.names;
            let name_bytes = names.tenant.len() + names.source.len() + names.sink.len();
            room = room.saturating_sub(ENTRY_BYTES + name_bytes);
            let (mut seqs, mut next) = (Vec::new(), 0);
            for (first, last) in ends.seqs.ranges() {
                let pair = [first.0 - next, last.0 - first.0 + 1];
                room = room.saturating_sub(pair.map(json_bytes).iter().sum());
                if room == 0 {
                    break;
                }
                seqs.extend(pair);
                next = last.0 + 1;
            }
            if !seqs.is_empty() {
                stored.ends.push(StoredEnds {
                    writer: ends.writer,
                    names,
                    end: ends.end,
                    seqs,
                });
            }
        }
        let value = serde_json::to_vec(&stored).expect("numbers and strings always serialize");
        value.into()
    }

    /// Reads the value of a record.
    pub fn parse(value: &[u8]) -> Result<Progress, InvalidProgress> {
        if value.len() > BYTES_MAX {
            return Err(InvalidProgress::TooLarge);
        }
        let stored: Stored = serde_json::from_slice(value)?;
        let ends = stored.ends.into_iter().map(|ends| {
            Ok(Ends {
                writer: ends.writer,
                names: ends.names,
                end: ends.end,
                seqs: parse_seqs(&ends.seqs).ok_or(InvalidProgress::Seqs)?,
            })
        });
        Ok(Progress {
            at_ms: stored.at_ms,
            since_ms: stored.since_ms,
            incarnation: stored.incarnation,
            ends: ends.collect::<Result<_, InvalidProgress>>()?,
        })
    }
}

fn parse_seqs(numbers: &[u64]) -> Option<SeqSet> {
    let (pairs, []) = numbers.as_chunks() else {
        return None;
    };
    let (mut seqs, mut next) = (SeqSet::new(), 0_u64);
    for &[skipped, count] in pairs {
        let first = next.checked_add(skipped)?;
        next = first.checked_add(count).filter(|_| count > 0)?;
        if next > super::SEQ_END {
            return None;
        }
        seqs.insert_range(Seq(first), Seq(next - 1));
    }
    Some(seqs)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    fn progress(seqs: impl IntoIterator<Item = u64>) -> Progress {
        let mut ends = Ends {
            writer: 7,
            names: SinkNames::new(b"default", b"payments", b"app"),
            end: DELIVERED,
            seqs: SeqSet::new(),
        };
        for seq in seqs {
            ends.seqs.insert(Seq(seq));
        }
        Progress {
            at_ms: 1_800_000_000_000,
            since_ms: 1_799_999_999_600,
            incarnation: 2,
            ends: vec![ends],
        }
    }

    fn ranges(progress: &Progress) -> Vec<(Seq, Seq)> {
        Vec::from_iter(progress.ends.iter().flat_map(|ends| ends.seqs.ranges()))
    }

    const EXAMPLE: &str = r#"{"at_ms":1800000000000,"since_ms":1799999999600,"incarnation":2,"ends":[{"writer":7,"tenant":"default","source":"payments","sink":"app","end":0,"seqs":[900,3,2,1]}]}"#;

    #[test]
    fn the_stored_form_does_not_change() {
        let example = progress([900, 901, 902, 905]);
        assert_eq!(example.clone().encode(BYTES_MAX), EXAMPLE);
        let parsed = Progress::parse(EXAMPLE.as_bytes()).unwrap();
        assert_eq!(ranges(&parsed), ranges(&example));
    }

    #[test]
    fn a_record_of_release_0_13_is_read() {
        let stored = r#"{"at_ms":1800000000000,"ends":[{"writer":7,"tenant":"default","source":"payments","sink":"app","end":0,"seqs":[900,3,2,1]}]}"#;
        let parsed = Progress::parse(stored.as_bytes()).unwrap();
        assert_eq!(ranges(&parsed), ranges(&progress([900, 901, 902, 905])));
        assert_eq!((parsed.since_ms, parsed.incarnation), (0, 0));
    }

    #[test]
    fn invalid_seqs_make_the_whole_record_invalid() {
        for seqs in ["900", "900,0", "18446744073709551615,1", "1,8796093022208"] {
            let value = EXAMPLE.replace("900,3,2,1", seqs);
            let parsed = Progress::parse(value.as_bytes());
            assert!(matches!(parsed, Err(InvalidProgress::Seqs)), "{seqs}");
        }
    }

    proptest! {
        #[test]
        fn a_record_keeps_its_limit_and_names_only_the_first_seqs_that_it_was_given(
            seqs in proptest::collection::vec(1..5_000_u64, 0..400),
            bytes_max in 200..3_000_usize,
        ) {
            let given = progress(seqs);
            let value = given.clone().encode(bytes_max);
            prop_assert!(value.len() <= bytes_max);
            prop_assert!(ranges(&given).starts_with(&ranges(&Progress::parse(&value).unwrap())));
            let whole = Progress::parse(&given.clone().encode(BYTES_MAX)).unwrap();
            prop_assert_eq!(ranges(&whole), ranges(&given));
        }
    }
}
