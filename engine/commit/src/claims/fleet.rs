//! The second claim of a key, which a node makes among all nodes of its fleet.

use std::pin::Pin;

use ankusa_wal::HookId;

/// A dedupe key as all nodes know it, and the policy of its source.
#[derive(Clone, Copy, Debug)]
pub struct FleetKey<'a> {
    /// The tenant's name.
    pub tenant: &'a [u8],
    /// The source's name.
    pub source: &'a [u8],
    /// The provider's key of the event.
    pub key: &'a [u8],
    /// Whether the node's own claim suffices while the fleet's claims are unavailable.
    pub falls_back: bool,
}

/// The result of claiming a key in the fleet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FleetAnswer {
    /// The hook may be committed.
    Granted,
    /// This committed hook holds the key.
    Duplicate(HookId),
    /// Another node is committing a hook with the key.
    Pending,
    /// Redis did not answer, or rejected the claim.
    Unavailable,
}

/// A fleet claim in progress.
pub type FleetAsked<'a> = Pin<Box<dyn Future<Output = FleetAnswer> + 'a>>;

/// The claims that the nodes of a fleet share, as one core reaches them.
pub trait FleetClaims {
    /// Claims `key` for the hook `id`.
    ///
    /// # Cancel safety
    /// The caller must promote or release `id` whatever the answer, also if it drops the future.
    fn claim<'a>(&'a self, id: HookId, key: FleetKey<'a>) -> FleetAsked<'a>;

    /// Makes other nodes answer the key with `id` for `ttl_s` seconds.
    fn promote(&self, id: HookId, ttl_s: u32);

    /// Frees the key permanently.
    fn release(&self, id: HookId);

    /// Frees the key of a stuck hook. A later promotion takes it back if it is still free.
    fn suspend(&self, id: HookId);
}
