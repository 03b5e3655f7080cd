//! Decides which users of this host control the node without a token: root, and the node's own user.
//!
//! In a user namespace, the kernel reports every user that the namespace does not map under one ID, the *overflow ID*.
//! That ID names nobody in particular, even if the node itself runs as it.

use std::fs;
use std::io;

const OVERFLOW_ID_DEFAULT: u32 = 65534;

#[derive(Clone, Copy, Debug)]
pub struct LocalUsers {
    own: u32,
    /// The overflow ID, unless every user is mapped.
    unmapped: Option<u32>,
}

/// What a user ID says about a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Root, or the node's own user.
    Owner,
    Other,
    /// It can be any user outside the node's user namespace.
    Unmapped,
}

impl LocalUsers {
    /// Reads `/proc`, which does not wait for a disk.
    pub fn of_process() -> LocalUsers {
        let maps_all = match fs::read_to_string("/proc/self/uid_map") {
            Ok(map) => maps_every_user(&map),
            // A kernel without user namespaces lacks only this file.
            Err(error) => {
                error.kind() == io::ErrorKind::NotFound && fs::metadata("/proc/self").is_ok()
            }
        };
        let overflow_id = fs::read_to_string("/proc/sys/kernel/overflowuid").ok();
        let overflow_id = overflow_id.and_then(|text| text.trim().parse().ok());
        LocalUsers {
            own: rustix::process::geteuid().as_raw(),
            unmapped: (!maps_all).then(|| overflow_id.unwrap_or(OVERFLOW_ID_DEFAULT)),
        }
    }

    /// `user` is the ID that the kernel has reported for a client.
    pub fn standing(self, user: u32) -> Standing {
        if self.unmapped == Some(user) {
            Standing::Unmapped
        } else if user == 0 || user == self.own {
            Standing::Owner
        } else {
            Standing::Other
        }
    }
}

/// Each line of a map ends with the length of a range of IDs, and the ranges do not overlap.
fn maps_every_user(map: &str) -> bool {
    let length = |line: &str| line.split_whitespace().nth(2)?.parse::<u64>().ok();
    map.lines().filter_map(length).sum::<u64>() == u64::from(u32::MAX)
}
