//! How tenants share a limit of the node. Pure.

/// Whether a tenant may hold `own` of `limit`: at most half of what the `others` leave. No number of
/// tenants can therefore use up the limit.
pub fn is_within_share(own: u64, others: u64, limit: u64) -> bool {
    own <= limit.saturating_sub(others) / 2
}
