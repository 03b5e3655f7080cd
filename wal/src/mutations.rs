//! Deliberate bugs (mutations), which prove that the simulation and the drills detect violations.
//!
//! They exist only in this crate's tests and with the `mutations` feature, which release builds do not
//! enable. Otherwise, every check is `false` at compile time. One mutation is active at a time. It is selected
//! by `ANKUSA_MUTATION` or, in the simulation, set per thread.

mod list;

pub use list::Mutation;

/// Whether the [`Mutation`](crate::mutations::Mutation) with this variant's name is switched on. In a release build it
/// is always false, so a reader can skip the code that it guards.
#[macro_export]
macro_rules! planted {
    ($variant:ident) => {
        $crate::mutations::is($crate::mutations::Mutation::$variant)
    };
}

#[cfg(any(test, feature = "mutations"))]
mod on {
    use std::cell::Cell;
    use std::sync::LazyLock;

    use super::Mutation;

    thread_local! {
        static HERE: Cell<Option<Mutation>> = const { Cell::new(None) };
    }

    /// True when this mutation is switched on.
    pub fn is(mutation: Mutation) -> bool {
        static ENV: LazyLock<Option<Mutation>> = LazyLock::new(|| {
            let name = std::env::var("ANKUSA_MUTATION").unwrap_or_default();
            let named = Mutation::named(&name);
            assert!(
                named.is_some() || name.is_empty(),
                "ANKUSA_MUTATION: there is no mutation {name}"
            );
            named
        });
        [HERE.get(), *ENV].contains(&Some(mutation))
    }

    /// Switches a mutation on (or, with `None`, off) for this thread.
    pub fn set(mutation: Option<Mutation>) {
        HERE.set(mutation);
    }
}

#[cfg(any(test, feature = "mutations"))]
pub use on::{is, set};

/// Whether this mutation is enabled. Always false without the `mutations` feature.
#[cfg(not(any(test, feature = "mutations")))]
#[inline(always)]
pub const fn is(_mutation: Mutation) -> bool {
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
