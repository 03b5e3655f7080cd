//! Remembers what the history needs to know of the hooks that a replay stores, so that ending their deliveries takes no
//! read of the disk. No I/O.

use std::collections::HashMap;

use ankusa_wal::{Envelope, Seq};

/// The memory for an entry without its key: its place in a table that is being enlarged, and one allocation.
const ENTRY_BYTES: usize = 128;

/// What the history needs to know of a hook.
#[derive(Clone, Debug, Default)]
pub struct Subject {
    /// The hook's dedupe key, or nothing.
    pub dedupe_key: Box<[u8]>,
    /// The size of its body.
    pub body_bytes: u32,
}

impl Subject {
    /// Copies it from a hook.
    pub fn of(hook: &Envelope<'_>) -> Subject {
        Subject {
            dedupe_key: hook.dedupe_key.unwrap_or_default().into(),
            body_bytes: hook.body.len() as u32,
        }
    }
}

/// The subjects of as many hooks as fit into a given amount of memory.
pub(super) struct Subjects {
    known: HashMap<Seq, Subject, foldhash::fast::RandomState>,
    free_bytes: usize,
}

impl Subjects {
    pub(super) fn new(bytes_max: usize) -> Subjects {
        Subjects {
            known: HashMap::default(),
            free_bytes: bytes_max,
        }
    }

    pub(super) fn remember(&mut self, seq: Seq, hook: &Envelope<'_>) {
        let bytes = ENTRY_BYTES + hook.dedupe_key.map_or(0, <[u8]>::len);
        if let Some(free_bytes) = self.free_bytes.checked_sub(bytes) {
            self.free_bytes = free_bytes;
            self.known.insert(seq, Subject::of(hook));
        } else {
            // After a fence, the seq can belong to another hook than before.
            self.known.remove(&seq);
        }
    }

    pub(super) fn get(&self, seq: Seq) -> Option<Subject> {
        self.known.get(&seq).cloned()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ankusa_wal::format::envelope;

    use super::*;

    #[test]
    fn long_keys_count_toward_the_limit_and_no_outdated_subject_stays() {
        let key = [b'k'; 872];
        let draft = ankusa_wal::HookDraft {
            dedupe_key: Some(&key),
            ..crate::tests::draft(1, b"github", b"body")
        };
        let mut bytes = vec![0; envelope::encoded_len(&draft)];
        envelope::encode(&draft, Seq(1), &mut bytes);
        let hook = Envelope::parse(&bytes).unwrap();
        let mut subjects = Subjects::new(3_500);
        for seq in [1, 2, 3, 4, 2] {
            subjects.remember(Seq(seq), &hook);
        }
        let known = [1, 2, 3, 4].map(|seq| subjects.get(Seq(seq)).is_some());
        assert_eq!(known, [true, false, true, false]);
    }
}
