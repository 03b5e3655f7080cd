//! Deliberate bugs (mutations), which prove that the simulation and the drills detect violations.
//!
//! They exist only in this crate's tests and with the `mutations` feature, which release builds do not
//! enable. Otherwise, every check is `false` at compile time. One mutation is active at a time. It is selected
//! by `ANKUSA_MUTATION` or, in the simulation, set per thread.

/// The names of the mutations in this crate.
pub const NAMES: [&str; 17] = [
    "ack_before_sync",
    "ack_before_write",
    "undo_at_mark",
    "skip_sync",
    "skip_sync_of_two",
    "retry_failed_sync",
    "skip_frame_crc",
    "trust_above_mark",
    "recycle_early",
    "checkpoint_rename_without_sync",
    "checkpoint_name_without_sync",
    "checkpoint_named_early",
    "move_before_durable",
    "refuse_torn_tail",
    "cut_damage",
    "ack_before_other_syncs",
    "failure_ends_delivery",
];

#[cfg(any(test, feature = "mutations"))]
mod on {
    use std::cell::RefCell;
    use std::sync::OnceLock;

    thread_local! {
        static HERE: RefCell<Option<String>> = const { RefCell::new(None) };
    }

    /// True when this mutation is switched on.
    pub fn is(name: &str) -> bool {
        static ENV: OnceLock<String> = OnceLock::new();
        if HERE.with_borrow(|here| here.as_deref() == Some(name)) {
            return true;
        }
        ENV.get_or_init(|| std::env::var("ANKUSA_MUTATION").unwrap_or_default()) == name
    }

    /// Switches a mutation on (or, with `None`, off) for this thread.
    pub fn set(name: Option<&str>) {
        HERE.with_borrow_mut(|here| *here = name.map(str::to_owned));
    }
}

#[cfg(any(test, feature = "mutations"))]
pub use on::{is, set};

/// Whether this mutation is enabled. Always false without the `mutations` feature.
#[cfg(not(any(test, feature = "mutations")))]
#[inline(always)]
pub const fn is(_name: &str) -> bool {
    false
}

/// A named crash point. With `ANKUSA_FAILPOINT=name:n`, the process kills itself the n-th time it reaches
/// this point.
#[cfg(feature = "mutations")]
pub fn point(name: &str) {
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicU64, Ordering};
    static WANTED: OnceLock<Option<(String, u64)>> = OnceLock::new();
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let wanted = WANTED.get_or_init(|| {
        let text = std::env::var("ANKUSA_FAILPOINT").ok()?;
        let (name, count) = text.split_once(':')?;
        Some((name.to_owned(), count.parse().ok()?))
    });
    if let Some((wanted, count)) = wanted
        && wanted == name
        && COUNT.fetch_add(1, Ordering::Relaxed) + 1 == *count
    {
        #[expect(unsafe_code, reason = "only SIGKILL ends a process as a crash does")]
        // SAFETY: the call only sends a signal to this process and takes no pointers.
        unsafe {
            libc::kill(libc::getpid(), libc::SIGKILL);
        }
    }
}

/// A named crash point. Does nothing without the `mutations` feature.
#[cfg(not(feature = "mutations"))]
#[inline(always)]
pub const fn point(_name: &str) {}

/// The delay added to every `fdatasync` of the WAL, from `ANKUSA_SYNC_DELAY_MS`. For benchmarks.
#[cfg(feature = "mutations")]
pub fn sync_delay() -> Option<std::time::Duration> {
    use std::sync::OnceLock;
    static DELAY: OnceLock<Option<std::time::Duration>> = OnceLock::new();
    *DELAY.get_or_init(|| {
        let ms = std::env::var("ANKUSA_SYNC_DELAY_MS").ok()?.parse().ok()?;
        Some(std::time::Duration::from_millis(ms))
    })
}

/// The delay added to every `fdatasync` of the WAL. Always `None` without the `mutations` feature.
#[cfg(not(feature = "mutations"))]
#[inline(always)]
pub const fn sync_delay() -> Option<std::time::Duration> {
    None
}

/// Whether this build has the `mutations` feature.
pub const IS_BUILT: bool = cfg!(feature = "mutations");
