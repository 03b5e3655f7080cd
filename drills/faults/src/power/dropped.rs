//! The only loss that the drill excuses: hooks in writes that the device dropped while it reported
//! the error to the file system's journal alone. The node's own sync can then succeed.

use std::collections::{BTreeMap, BTreeSet};

use memchr::memmem;

use super::device::Fault;
use crate::ledger::{Sent, body};

/// Whether the node may have been unable to notice the dropped writes. In dual mode nothing is
/// excused, because the intake log has every acknowledged hook.
pub(super) fn is_excusable(fault: Fault, hit_journal: bool, is_dual: bool) -> bool {
    fault == Fault::LateError && hit_journal && !is_dual
}

/// Removes from `sent` the acks of the hooks that `writes` contain, so that these count as sent
/// without a response. Returns how many hooks that were.
///
/// A hook must be there with its body and its id. The body alone may be an earlier attempt that
/// got 503, and the id alone a later record about a hook that was stored safely.
pub(super) fn excuse(sent: &mut BTreeMap<u64, Sent>, writes: &[Vec<u8>]) -> usize {
    let mut ids = BTreeSet::new();
    for (number, row) in sent.iter() {
        let body = body(*number, row.bytes);
        for write in writes.iter().filter(|write| contains(write, &body)) {
            let is_stored = |id: &&str| {
                hex::decode(id.replace('-', "")).is_ok_and(|bytes| contains(write, &bytes))
            };
            ids.extend(row.acked_ids().filter(is_stored).map(str::to_owned));
        }
    }
    // A duplicate is acknowledged with the id of the first hook.
    for row in sent.values_mut() {
        row.answers
            .retain(|answer| !answer.id.as_ref().is_some_and(|id| ids.contains(id)));
    }
    ids.len()
}

fn contains(write: &[u8], part: &[u8]) -> bool {
    memmem::find(write, part).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::{Answer, Ledger};
    use crate::oracle::judge;

    #[test]
    fn only_a_late_error_in_the_journal_in_disk_mode_is_excusable() {
        assert!(is_excusable(Fault::LateError, true, false));
        assert!(!is_excusable(Fault::LateError, true, true));
        assert!(!is_excusable(Fault::LateError, false, false));
        assert!(!is_excusable(Fault::FlushError, true, false));
    }

    #[test]
    fn only_hooks_in_the_dropped_writes_are_excused() {
        let ledger = Ledger::default();
        // Request 5 is a duplicate of request 1.
        for (number, id) in [(1, 1), (2, 2), (3, 3), (4, 4), (5, 1)] {
            ledger.sending(number, &body(number, 64), None);
            let answer = Answer {
                status: 201,
                id: Some(hex::encode([id; 16])),
                duplicate: number == 5,
                error: None,
                retry_after: None,
            };
            ledger.ended(number, Some(answer));
        }
        // Hook 1, an attempt of request 2 under another id, and a record about hook 3.
        let write = [
            vec![1; 16],
            body(1, 64),
            vec![9; 16],
            body(2, 64),
            vec![3; 16],
        ]
        .concat();
        let mut sent = ledger.rows();
        assert_eq!(excuse(&mut sent, &[]), 0);
        assert_eq!(excuse(&mut sent, &[write]), 1);
        let acked: Vec<bool> = sent.values().map(Sent::is_acked).collect();
        assert_eq!(acked, [false, true, true, true, false]);
        assert_eq!(judge(&sent, &[], 0).missing, 3);
    }
}
