//! Lets a service keep a value on each core, behind a handle that any thread may hold.
//!
//! The values need not be `Send`. Each is created and used only on its own core, which the `Core` argument of
//! [`PerCore::get`] ensures.

use std::sync::{Arc, OnceLock};

use send_wrapper::SendWrapper;

use crate::Core;

/// One value for each core. The handle may move between threads, and its clones share the values. A value never leaves its
/// core, so it needs no lock.
pub struct PerCore<T>(Arc<[Slot<T>]>);

struct Slot<T>(OnceLock<SendWrapper<T>>);

impl<T> PerCore<T> {
    /// Creates the empty slots of this many cores.
    pub fn new(cores: usize) -> PerCore<T> {
        PerCore((0..cores).map(|_| Slot(OnceLock::new())).collect())
    }

    /// The value of `core`. The first call on that core creates it.
    pub fn get(&self, core: &Core) -> &T
    where
        T: Default,
    {
        self.0[core.index()]
            .0
            .get_or_init(|| SendWrapper::new(T::default()))
    }
}

impl<T> Clone for PerCore<T> {
    fn clone(&self) -> Self {
        PerCore(Arc::clone(&self.0))
    }
}

impl<T> Drop for Slot<T> {
    fn drop(&mut self) {
        // Only its own thread may drop a value. If another one has the last handle, the value is leaked.
        if self.0.get().is_some_and(|value| !value.valid()) {
            std::mem::forget(self.0.take());
        }
    }
}
