//! Searches the stored hooks of one shard for a dedupe key by reading them. This finds hooks that
//! the dedupe table lacks: quarantined and flagged ones, and those whose key has expired.

use ankusa_wal::format::Envelope;
use ankusa_wal::state::HookSlot;
use ankusa_wal::{Disk, HookId, Host, Seq, State};

use crate::config::Config;
use crate::dedupe::{DedupeKey, KeyPlan};
use crate::jobs::redrive::Wanted;
use crate::shard::Shard;
use crate::syntax::Lookup;

/// Whether `stored` is `key`, or a composite key that has `key` as a part.
pub(crate) fn has_key(stored: &[u8], key: &DedupeKey) -> bool {
    has_part(stored, key.as_bytes())
}

pub(crate) fn has_part(stored: &[u8], key: &[u8]) -> bool {
    stored == key
        || (stored.len() > key.len()
            && parts(stored).any(|part| part == key || unescape(part) == key))
}

pub(crate) fn parts(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    key.split(|byte| *byte == b':')
}

/// A part of a composite key, as the provider sent it.
pub(crate) fn unescape(part: &[u8]) -> std::borrow::Cow<'_, [u8]> {
    match part.contains(&b'%') {
        true => String::from_utf8_lossy(part)
            .replace("%3A", ":")
            .replace("%25", "%")
            .into_bytes()
            .into(),
        false => part.into(),
    }
}

/// Adds the matching hooks to `found`. Returns false if a hook was unreadable or `end_us` passed.
pub(crate) async fn search<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    config: &Config,
    wanted: &Wanted,
    key: &DedupeKey,
    end_us: u64,
    found: &mut Vec<HookId>,
) -> bool {
    let (mut from, mut is_complete) = (0, true);
    while host.mono_us() < end_us {
        if host.must_yield() {
            host.yield_now().await;
        }
        let slot = match shard.store.state().next_hook(from) {
            Ok(Some(slot)) => slot,
            Ok(None) => return is_complete,
            Err(next) => {
                from = next;
                continue;
            }
        };
        from = slot.0 + 1;
        let Some(seq) = candidate(&shard.store.state(), slot, wanted) else {
            continue;
        };
        let stored = shard.store.read(seq).await;
        match stored.as_deref().map(Envelope::parse) {
            Ok(Ok(hook)) => {
                if key_of(host, config, wanted, &hook)
                    .await
                    .is_some_and(|own| has_key(own.as_bytes(), key))
                {
                    found.push(hook.id);
                }
            }
            _ => is_complete = false,
        }
    }
    false
}

/// The hook's seq, unless its sinks show that it belongs to another source.
fn candidate(state: &State, slot: HookSlot, wanted: &Wanted) -> Option<Seq> {
    let hook = state.hook(slot)?;
    let name = state
        .rows(slot)
        .next()
        .and_then(|row| state.names().get(state.row(row).sink));
    (hook.is_durable && name.is_none_or(|name| wanted.is(name))).then_some(hook.seq)
}

/// The stored key, or else the key that the source's current settings extract.
async fn key_of(
    host: &dyn Host,
    config: &Config,
    wanted: &Wanted,
    hook: &Envelope<'_>,
) -> Option<DedupeKey> {
    let (tenant, source) = (
        str::from_utf8(hook.tenant).ok()?,
        str::from_utf8(hook.source).ok()?,
    );
    if !has_source(wanted, tenant, source) {
        return None;
    }
    if let Some(key) = hook.dedupe_key {
        return DedupeKey::of_bytes(key);
    }
    let source = config.find_source(tenant, source)?;
    let plan = KeyPlan::build(&source.dedupe.as_ref()?.key).ok()?;
    plan.extract(
        |name: &str| Lookup::of(name, hook.headers()),
        hook.body,
        || host.yield_now(),
    )
    .await
    .ok()
}

pub(crate) fn has_source(wanted: &Wanted, tenant: &str, source: &str) -> bool {
    wanted.tenant.as_deref().is_none_or(|own| own == tenant)
        && wanted.source.as_deref().is_none_or(|own| own == source)
}
