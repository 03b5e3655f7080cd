//! `GET /v1/tenants`: the tenants that have a source or sink of a given name, in the configuration
//! or in stored hooks. Clients use it to find out whether a name is ambiguous.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;

use ankusa_api as api;
use ankusa_api::Tenant;
use ankusa_commit::rows::table;
use ankusa_cores::Core;
use ankusa_cores::ingest::Entry;
use ankusa_cores::shard::Shard;
use ankusa_jobs::replay::Wanted;
use ankusa_routing::yield_if_due;
use ankusa_wal::{Disk, Host};

use super::access::Principal;
use super::gather::every_shard;
use super::input::Query;
use super::reply::{self, Refused, Reply};

/// Rows that are examined without a yield.
const SLICE_ROWS: usize = 512;

/// What each tenant has under the requested names.
type Tenants = BTreeMap<String, Tenant>;

/// Returns one page, sorted by name.
pub(super) async fn list(
    core: &Rc<Core>,
    query: &Query<'_>,
    who: &Principal,
) -> Result<Reply, Refused> {
    let (wanted, limit) = (query.wanted()?, query.limit()?);
    let after = query.name("cursor")?.unwrap_or_default();
    if !core.is_serving() {
        // The shards and the managed sources may not be loaded yet, so the list could be incomplete.
        return Err(Refused::unavailable("starting"));
    }
    let shards = every_shard(core, wanted.clone(), |core, shard, wanted| async move {
        stored(core.host(), &shard, &wanted).await
    });
    let shards = shards.await?;
    let mut tenants = configured(core, &wanted).await;
    for (tenant, matches) in shards.into_iter().flatten() {
        let sum = tenants.entry(tenant).or_default();
        sum.waiting += matches.waiting;
        sum.dead += matches.dead;
        sum.quarantined += matches.quarantined;
        yield_if_due(core.host()).await;
    }
    tenants.retain(|tenant, _| who.sees(tenant));
    let mut rest = tenants.range((Bound::Excluded(after), Bound::Unbounded));
    let items = rest.by_ref().take(limit).map(|(name, counts)| Tenant {
        tenant: name.clone(),
        ..counts.clone()
    });
    let items: Vec<_> = items.collect();
    let page = api::Tenants {
        items: Vec::new(),
        next: rest
            .next()
            .and(items.last())
            .map(|last| last.tenant.clone()),
        total: tenants.len(),
    };
    Ok(reply::page(core.host(), &page, items).await)
}

/// The tenants with a matching source in the file or in the catalog of managed sources.
async fn configured(core: &Core, wanted: &Wanted) -> Tenants {
    let config = core.config();
    let mut tenants = Tenants::new();
    for source in config.catalog().iter() {
        let id = source.id();
        let has_sink = |name: &String| source.sink(name).is_some();
        if has_source(wanted, id.source.as_bytes()) && wanted.sink.as_ref().is_none_or(has_sink) {
            tenants.entry(id.tenant.into()).or_default().configured = true;
        }
        yield_if_due(core.host()).await;
    }
    tenants
}

/// The tenants with matching deliveries or quarantined hooks in a shard.
async fn stored<D: Disk>(host: &dyn Host, shard: &Shard<D>, wanted: &Wanted) -> Tenants {
    let mut tenants = Tenants::new();
    let sinks: Vec<_> = {
        let state = shard.store.state();
        let names = state.names().iter().filter(|name| wanted.is(name));
        names.map(|name| name.sink).collect()
    };
    for sinks in sinks.chunks(SLICE_ROWS) {
        {
            let state = shard.store.state();
            for name in sinks.iter().filter_map(|sink| state.names().get(*sink)) {
                let counts = state.sink_counts(name.sink);
                if counts.waiting + counts.dead_letters() > 0 {
                    let matches = entry(&mut tenants, &name.tenant);
                    matches.waiting += counts.waiting;
                    matches.dead += counts.dead_letters();
                }
            }
        }
        yield_if_due(host).await;
    }
    // A quarantined hook has no sink.
    if wanted.sink.is_none() {
        add_quarantined(host, shard, wanted, &mut tenants).await;
    }
    tenants
}

async fn add_quarantined<D: Disk>(
    host: &dyn Host,
    shard: &Shard<D>,
    wanted: &Wanted,
    tenants: &mut Tenants,
) {
    let mut cursor: Option<[u8; 16]> = None;
    loop {
        let mut last = None;
        {
            let state = shard.store.state();
            let rows = state.table(table::QUARANTINE);
            for (key, value) in rows
                .after(cursor.as_ref().map(|id| &id[..]))
                .take(SLICE_ROWS)
            {
                let hook = Entry::read(key, value);
                if has_source(wanted, hook.source) {
                    entry(tenants, hook.tenant).quarantined += 1;
                }
                last = Some(hook.id.0);
            }
        }
        if last.is_none() {
            return;
        }
        cursor = last;
        yield_if_due(host).await;
    }
}

fn has_source(wanted: &Wanted, source: &[u8]) -> bool {
    let name = wanted.source.as_ref();
    name.is_none_or(|name| name.as_bytes() == source)
}

fn entry<'a>(tenants: &'a mut Tenants, tenant: &[u8]) -> &'a mut Tenant {
    let tenant = String::from_utf8_lossy(tenant).into_owned();
    tenants.entry(tenant).or_default()
}
