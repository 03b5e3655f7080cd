//! Computes a hash that tells a restarted node from a copy of its data directory.
//!
//! The hash covers the host's boot ID and the directory's device and inode, so it differs for a copy, on another
//! host, and after a reboot. Blocking.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ankusa_runtime::system::System;
use siphasher::sip::SipHasher13;

/// Identifies a data directory until its host reboots. The writer ID of a process starts with it, so that a
/// restarted node recognizes its predecessor, and a copy of the directory does not.
pub fn location(system: &System, data_dir: &Path) -> Option<[u8; 4]> {
    let text = match system.simulator() {
        Some(_) => data_dir.file_name()?.to_str()?.to_owned(),
        None => {
            let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
            let found = data_dir.metadata().ok()?;
            format!("{boot} {} {}", found.dev(), found.ino())
        }
    };
    Some((SipHasher13::new().hash(text.as_bytes()) as u32).to_le_bytes())
}
