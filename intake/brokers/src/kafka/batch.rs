//! The records that wait for the next produce request to the intake log, and the decision when to send them.
//!
//! librdkafka closes a request to further records as soon as the previous one is sent, not when it is confirmed. Under
//! load, a record would wait for the request in flight, for the closed one, and then for its own. The *publisher*, a
//! core's producer for the intake log, therefore collects records here until the request in flight has its result.
//!
//! No I/O.
//!
//! Each publisher has its own batch, and uses it only on its core.

use std::ops::Range;

use ankusa_intake::attempts::Key;
use ankusa_intake::log::Outgoing;
use ankusa_intake::record::sinks::SinksOf;
use ankusa_intake::record::{Kind, RecordHead};

use super::settings::BATCH_RECORDS_MAX;

/// The approximate size of a record's key, headers and framing, without its tenant, source and sinks.
const RECORD_OVERHEAD_BYTES: usize = 270;

/// The state of the previous batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Previous {
    Finished,
    InFlight,
    /// It has had no result for so long that the leader may have failed. The waiting records are then passed to
    /// librdkafka, the *client*, because it can send only those that it has to the next leader.
    Stalled,
}

/// The size of a batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    records: usize,
    bytes: usize,
}

/// Whether to pass a batch to the client now. `request_bytes` is the size of a full request.
pub(super) fn is_due(size: Size, previous: Previous, request_bytes: usize) -> bool {
    // A full request cannot grow, and the client can prepare it meanwhile.
    let is_full = size.records >= BATCH_RECORDS_MAX || size.bytes >= request_bytes;
    size.records > 0 && (is_full || previous != Previous::InFlight)
}

struct Queued {
    key: Key,
    kind: Kind,
    shard: u16,
    seq: u64,
    id: [u8; 16],
    /// A number that each restore of the store increases.
    incarnation: u32,
    /// Ranges of [`Batch::names`].
    tenant: Range<usize>,
    source: Range<usize>,
    sinks: Range<usize>,
    value_bytes: usize,
}

/// A record that leaves the batch. The batch has no payloads: the publisher keeps each under its `key`.
pub(super) struct Waiting<'a> {
    pub(super) key: Key,
    pub(super) head: RecordHead<'a>,
    pub(super) sinks: &'a [u8],
    pub(super) value_bytes: usize,
}

/// Records in the order of their publication. Its buffers are reused.
#[derive(Default)]
pub(super) struct Batch {
    records: Vec<Queued>,
    names: Vec<u8>,
    value_bytes: usize,
}

impl Batch {
    /// Appends a record. `key` identifies this attempt to publish it. `sinks` appends the names of the hook's sinks,
    /// for a header of the record.
    pub(super) fn push(&mut self, key: Key, record: &Outgoing<'_>, sinks: SinksOf<'_>) {
        let [tenant, source] = [record.tenant, record.source].map(|name| {
            self.names.extend_from_slice(name);
            self.names.len() - name.len()..self.names.len()
        });
        sinks(record, &mut self.names);
        self.value_bytes += record.value.len();
        self.records.push(Queued {
            key,
            kind: record.kind,
            shard: record.shard,
            seq: record.seq,
            id: record.id,
            incarnation: record.incarnation,
            tenant,
            sinks: source.end..self.names.len(),
            source,
            value_bytes: record.value.len(),
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(super) fn size(&self) -> Size {
        let records = self.records.len();
        Size {
            records,
            bytes: self.value_bytes + self.names.len() + records * RECORD_OVERHEAD_BYTES,
        }
    }

    /// Removes all records, and passes each to `send`.
    pub(super) fn drain(&mut self, node: &[u8], mut send: impl FnMut(Waiting<'_>)) {
        for record in self.records.drain(..) {
            let head = RecordHead {
                kind: record.kind,
                node,
                shard: record.shard,
                seq: record.seq,
                id: record.id,
                incarnation: record.incarnation,
                tenant: &self.names[record.tenant],
                source: &self.names[record.source],
            };
            send(Waiting {
                key: record.key,
                head,
                sinks: &self.names[record.sinks],
                value_bytes: record.value_bytes,
            });
        }
        self.names.clear();
        self.value_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::{Batch, Key, Outgoing, Previous, Size, is_due};

    #[test]
    fn a_batch_waits_for_the_previous_one_unless_it_is_full_or_that_one_has_stalled() {
        for (records, bytes, previous, expected) in [
            (0, 0, Previous::Finished, false),
            (0, 0, Previous::Stalled, false),
            (1, 1000, Previous::Finished, true),
            (9_999, 999_999, Previous::InFlight, false),
            (10_000, 999_999, Previous::InFlight, true),
            (1, 1_000_000, Previous::InFlight, true),
            (1, 1000, Previous::Stalled, true),
        ] {
            let size = Size { records, bytes };
            assert_eq!(
                is_due(size, previous, 1_000_000),
                expected,
                "{size:?} {previous:?}"
            );
        }
    }

    #[test]
    fn records_keep_their_order_and_names_when_the_batch_is_reused() {
        let mut batch = Batch::default();
        for names in [[("a", "github"), ("bcd", "")], [("", "x"), ("ef", "y")]] {
            for (seq, (tenant, source)) in (1..).zip(names) {
                let record = Outgoing {
                    kind: ankusa_intake::Kind::Hook,
                    token: 0,
                    shard: 0,
                    seq,
                    id: [0; 16],
                    incarnation: 1,
                    tenant: tenant.as_bytes(),
                    source: source.as_bytes(),
                    value: Bytes::from(vec![0; seq as usize]),
                };
                batch.push(Key(seq), &record, &|record, out| out.extend(record.tenant));
            }
            let mut expected = (1..).zip(names);
            batch.drain(b"node", |record| {
                let head = record.head;
                assert_eq!(record.sinks, head.tenant);
                let text = |name| str::from_utf8(name).unwrap_or_default();
                let names = (text(head.tenant), text(head.source));
                assert_eq!(Some((head.seq, names)), expected.next());
                assert_eq!(
                    (record.key, record.value_bytes),
                    (Key(head.seq), head.seq as usize)
                );
            });
            assert_eq!((expected.next(), batch.size().bytes), (None, 0));
        }
    }
}
