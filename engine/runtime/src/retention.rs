//! Keeps a node whose configuration may be outdated from deleting hooks that the newer one retains.

use std::collections::BTreeMap;
use std::sync::Mutex;

use ankusa_ring::lock;

#[derive(Default)]
pub enum Hold {
    #[default]
    Nothing,
    /// The retentions of the newest configuration, by key.
    Days(BTreeMap<String, u64>),
    /// The newest configuration is not known.
    Everything,
}

#[derive(Default)]
pub struct RetentionHold(Mutex<Hold>);

impl RetentionHold {
    pub fn new(has_backups: bool) -> RetentionHold {
        RetentionHold(Mutex::new(if has_backups {
            Hold::Everything
        } else {
            Hold::Nothing
        }))
    }

    pub fn set(&self, hold: Hold) {
        *lock(&self.0) = hold;
    }

    /// The retention to apply for `key`, whose value on this node is `own`. `None` if nothing expires.
    pub fn days(&self, key: &str, own: u64) -> Option<u64> {
        let held = match &*lock(&self.0) {
            Hold::Nothing => own,
            Hold::Days(days) => days.get(key).copied().unwrap_or(own),
            Hold::Everything => 0,
        };
        (own > 0 && held > 0).then_some(own.max(held))
    }
}
