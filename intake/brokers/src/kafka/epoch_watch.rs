//! Decides when the brokers permanently refuse the *epoch* of an idempotent producer, the 16-bit counter that
//! accompanies its producer ID. No I/O.
//!
//! librdkafka raises the epoch after every rejected batch, and wraps it from 32,767 to 0. A partition
//! that has stored a higher epoch then refuses every record with `InvalidProducerEpoch`, and the library
//! does not treat that as fatal. Only a new client, with a new producer ID, can write there again.
//!
//! One refusal is not enough to replace the client, because a broker can keep a late request from breaking the order
//! only within one producer ID. The refusal raises the epoch too, and that may help. The refusal is *lasting* if a
//! record that was sent after it is refused as well.
//!
//! Only an ordered Kafka sink has an idempotent producer. A `Key` numbers its records in the order of sending. The
//! sink's client keeps the state behind a lock, and its polling thread updates it with the result of each record.

use ankusa_intake::attempts::Key;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Partition<'a> {
    pub(super) topic: &'a str,
    pub(super) index: i32,
}

/// The first refusal since its partition last confirmed a record.
struct Refusal {
    topic: String,
    index: i32,
    /// The newest record that the client had then. Later ones are sent with a raised epoch.
    newest: Key,
}

/// Invariant: a refusal that has become lasting stays so.
#[derive(Default)]
pub(super) struct EpochWatch {
    refusal: Option<Refusal>,
    is_lasting: bool,
}

impl EpochWatch {
    /// Notes that `record` was refused for its epoch, while the client's newest record was `newest`.
    pub(super) fn refused(&mut self, partition: Partition<'_>, record: Key, newest: Key) {
        let first = self.refusal.get_or_insert_with(|| Refusal {
            topic: partition.topic.to_owned(),
            index: partition.index,
            newest,
        });
        self.is_lasting |= record.0 > first.newest.0;
    }

    /// Forgets the refusal if its partition has confirmed a record. Other partitions prove nothing, because each one
    /// remembers its own epoch.
    pub(super) fn confirmed(&mut self, partition: Partition<'_>) {
        self.refusal
            .take_if(|first| first.index == partition.index && first.topic == partition.topic);
    }

    pub(super) fn is_lasting(&self) -> bool {
        self.is_lasting
    }
}

#[cfg(test)]
mod tests {
    use super::{EpochWatch, Key, Partition};

    enum Report {
        Refused { record: u64, newest: u64 },
        Confirmed { topic: &'static str, index: i32 },
    }

    #[test]
    fn a_refusal_is_lasting_if_a_later_record_is_refused_too() {
        let refused = |record, newest| Report::Refused { record, newest };
        let confirmed = |topic, index| Report::Confirmed { topic, index };
        let cases = [
            (vec![refused(1, 1)], false),
            (vec![refused(1, 3), refused(2, 4), refused(3, 4)], false),
            (vec![refused(1, 3), refused(4, 4)], true),
            (vec![refused(1, 1), confirmed("a", 0), refused(3, 3)], false),
            (vec![refused(1, 1), confirmed("a", 1), refused(3, 3)], true),
            (vec![refused(1, 1), confirmed("b", 0), refused(3, 3)], true),
            (vec![refused(1, 1), refused(2, 2), confirmed("a", 0)], true),
        ];
        let refusing = Partition {
            topic: "a",
            index: 0,
        };
        for (row, (reports, is_lasting)) in cases.into_iter().enumerate() {
            let mut watch = EpochWatch::default();
            for report in reports {
                match report {
                    Report::Refused { record, newest } => {
                        watch.refused(refusing, Key(record), Key(newest));
                    }
                    Report::Confirmed { topic, index } => {
                        watch.confirmed(Partition { topic, index })
                    }
                }
            }
            assert_eq!(watch.is_lasting(), is_lasting, "row {row}");
        }
    }
}
