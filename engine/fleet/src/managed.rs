//! Stores managed sources in shard 0, loads them at startup, and applies changes on every core.
//!
//! A *managed source* is one that was created through the admin API, and is not in the configuration file. The
//! *catalog* has all sources in memory. A source of the file *hides* a managed one with the same path. A shard stores a
//! sink as a *number*, which must be durable before a hook refers to it.
//!
//! Core 0 makes one change at a time, and [`settings`] logs and writes it. On this node it has three steps, so that a
//! crash at any point leaves the old or the new revision:
//!
//! 1. Every core makes the numbers of the new sinks durable.
//! 2. The source's row is committed together with its audit record and its lifecycle event.
//! 3. The catalog is updated, and every core drops its cached copy.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_commit::rows::{Batch, RowError, table};
use ankusa_config::managed::{InvalidSource, ManagedSource, key};
use ankusa_config::{Config, SinkKind};
use ankusa_cores::Core;
use ankusa_cores::ask::{self, NoAnswer};
use ankusa_cores::ingest::{Binding, Source, SourceTable, Verifier};
use ankusa_cores::shard::{CoreObserver, Shard};
use ankusa_delivery::sinks::SinkError;
use ankusa_jobs::replay;
use ankusa_routing::dedupe::KeyPlan;
use ankusa_runtime::disk::NodeDisk;
use ankusa_wal::{Host, SinkNo, State, TaskClass};
use serde_json::{Value, json};

use crate::Membership;
use crate::settings::{self, Proposal, SettingsError, pauses, revisions};
use crate::source_cipher::{SourceCipher, Unreadable};

/// The limit on a shard's sink numbers up to which managed sources get new ones. The rest of the 65,536 is reserved for
/// the sinks of the configuration file.
const SINK_NUMBERS_MAX: usize = 60_000;
/// When `SINK_NUMBERS_MAX` is reached, unused names are freed until this many remain.
const SINK_NAMES_KEPT: usize = 57_000;
/// The timeout of one step on another core.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a step in which the core may first have to free sink names, which adds a flush and two checkpoints.
const FREEING_TIMEOUT: Duration = Duration::from_secs(30);
const STARTUP_POLL: Duration = Duration::from_millis(1);
/// Sources that are encrypted again are written in groups of about this size.
const REWRITE_BYTES: usize = 64 << 10;
/// The lower bound of the limit that `set_ttl_limit` sets, so that the dedupe keys of a deleted source can live this
/// long.
const TTL_DEFAULT_S: u32 = 259_200;

/// Why a change failed.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The store has no free number for a new sink.
    #[error(transparent)]
    TooManySinks(#[from] TooManySinks),
    /// The change could not be logged or stored.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// A core did not answer in time.
    #[error(transparent)]
    Core(#[from] NoAnswer),
}

/// A shard cannot number another sink, because too many sink names are still in use.
#[derive(Debug, thiserror::Error)]
#[error(
    "the store has reached its limit of {SINK_NUMBERS_MAX} sink names; delete unused sources and purge the dead letters of removed sinks"
)]
pub struct TooManySinks;

/// The creation, update or deletion of a source.
#[derive(Clone)]
pub struct Change {
    /// The tenant that owns the source.
    pub tenant: String,
    /// The name of the source within its tenant.
    pub name: String,
    /// The revision that is replaced. `None` for a creation.
    pub old: Option<Arc<ManagedSource>>,
    /// The revision that takes effect. `None` for a deletion.
    pub new: Option<Arc<ManagedSource>>,
}

/// Checks that `config` allows the source and that every core will be able to build it.
pub fn validate(source: &Arc<ManagedSource>, config: &Config) -> Result<(), InvalidSource> {
    source.check(config)?;
    let source = config.catalog().resolve_managed(Arc::clone(source));
    if let Some(why) = &source.as_written().closed {
        return Err(InvalidSource::new("verify", why));
    }
    Verifier::build(&source.verify).map_err(|error| InvalidSource::new("verify", error))?;
    if let Some(dedupe) = &source.dedupe {
        KeyPlan::build(&dedupe.key).map_err(|error| InvalidSource::new("dedupe", error))?;
    }
    for (i, sink) in source.sinks.iter().enumerate() {
        if let SinkKind::Http(sink) = &sink.kind
            && sink.url.path_and_query.parse::<http::Uri>().is_err()
        {
            return Err(InvalidSource::new(
                format!("sinks[{i}].url"),
                SinkError::Target,
            ));
        }
    }
    Ok(())
}

/// Stores a change together with `batch` and applies it on every core. `settings` are those of the
/// new revision. Runs on core 0, one change at a time.
///
/// # Cancel safety
/// Must not be dropped: the store would have a change that the catalog lacks.
pub async fn apply(
    core: &Rc<Core>,
    membership: &Membership,
    change: Change,
    settings: Value,
    batch: Batch,
) -> Result<(), ChangeError> {
    // Fail before the change is in the log if this node cannot apply it.
    number_everywhere(core, change.new.iter().cloned().collect()).await?;
    let key = format!("{}{}", settings::SOURCE, key(&change.tenant, &change.name));
    let row = |new: &ManagedSource| json!({ "revision": new.revision, "settings": settings });
    let mut changes = vec![(key.clone(), change.new.as_deref().map(row))];
    if let Some(old) = &change.old {
        let config = core.config();
        changes.extend(pauses::ended_by_source(&config, old, change.new.as_deref()));
    }
    match (&change.old, &change.new) {
        (Some(old), None) => changes.extend(revisions::record_deletion(core, old)),
        (None, Some(new)) => changes.extend(revisions::forget_deletion(core, new)),
        _ => {}
    }
    let expected = Some((key, change.old.map(|old| old.revision)));
    Ok(settings::commit(core, membership, Proposal { changes, expected }, batch).await?)
}

/// Makes the numbers of the sources' sinks durable on every core.
pub(crate) async fn number_everywhere(
    core: &Rc<Core>,
    sources: Arc<[Arc<ManagedSource>]>,
) -> Result<(), SettingsError> {
    if sources.is_empty() {
        return Ok(());
    }
    sources.iter().for_each(|source| add_labels(core, source));
    let timeout = match core.home() {
        Ok(home) if home.store.state().names().len() >= SINK_NAMES_KEPT => FREEING_TIMEOUT,
        _ => STEP_TIMEOUT,
    };
    let numbered = ask::every_core(core, timeout, move |core| {
        Box::pin(number_new_sinks(core, Arc::clone(&sources)))
    });
    numbered.await.into_iter().try_for_each(|answer| answer?)
}

/// Registers the metric labels of a source. Call it before the cores see its sinks, because they cache each label.
fn add_labels(core: &Core, source: &ManagedSource) {
    (core.registry()).add_managed(source.tenant(), source.name(), source.sink_names());
}

async fn number_new_sinks(
    core: Rc<Core>,
    sources: Arc<[Arc<ManagedSource>]>,
) -> Result<(), SettingsError> {
    let home = core.home().map_err(|_| RowError::Unavailable)?;
    for source in sources.iter() {
        let fits = || {
            let missing = source.sink_names().count() - sink_numbers(&home, source).len();
            missing == 0 || home.store.state().names().len() + missing <= SINK_NUMBERS_MAX
        };
        if !fits() {
            free_sink_names(&core, &home).await;
        }
        if !fits() {
            return Err(TooManySinks.into());
        }
        if number_sinks(&home, source).is_err() {
            home.reuse_sink_numbers().await;
            number_sinks(&home, source)?;
        }
    }
    match home.commit.flush(STEP_TIMEOUT).await {
        true => Ok(()),
        false => Err(RowError::Unavailable.into()),
    }
}

/// Frees unused sink names if there are more than `SINK_NUMBERS_MAX`, which means that the sinks of the configuration
/// file have begun to use the numbers that are reserved for them.
pub async fn make_room_for_sinks(core: &Core) {
    let is_crowded =
        |home: &Rc<Shard<NodeDisk>>| home.store.state().names().len() > SINK_NUMBERS_MAX;
    if let Some(home) = core.home().ok().filter(is_crowded) {
        free_sink_names(core, &home).await;
    }
}

/// Frees the unused sink names of `home`, the shard that takes this core's new hooks. Their numbers become reusable in
/// the background.
async fn free_sink_names(core: &Core, home: &Rc<Shard<NodeDisk>>) {
    // Before the core serves, a name can look unused although it is needed: recovery still holds numbers, and the
    // sources have not claimed theirs.
    if !core.is_serving() {
        return;
    }
    let of_job = |(_, part): (_, replay::Part)| match part.filter {
        replay::Filter::Like { sink, .. } => Some(sink),
        _ => None,
    };
    let kept = replay::parts(&home.store.state())
        .filter_map(of_job)
        .collect();
    let names = home.store.state().names().len();
    home.free_sink_names(names.saturating_sub(SINK_NAMES_KEPT), kept)
        .await;
    let home = Rc::clone(home);
    core.host().start(TaskClass::Maintenance, async move {
        home.reuse_sink_numbers().await
    });
}

/// Puts stored changes into the catalog and into effect on every core.
pub(crate) async fn activate(core: &Rc<Core>, changes: Vec<Change>) -> Result<(), NoAnswer> {
    if changes.is_empty() {
        return Ok(());
    }
    for change in &changes {
        let key = key(&change.tenant, &change.name);
        let config = core.config();
        // Record when a new source came into existence, for the report of periods in which hooks may have been missed.
        // A source that is applied during startup is not new, because it has existed on another node.
        if core.is_serving()
            && change.new.is_some()
            && !config.has_source(&change.tenant, &change.name)
        {
            let mut record = core.gaps().record();
            if record.note_existence(key.clone(), core.host().wall_ms())
                && !config.sharing.is_shared
            {
                record.forget_test_events(ankusa_runtime::names::SourceId::new(
                    &change.tenant,
                    &change.name,
                ));
            }
        }
        config.managed.set(key, change.new.clone());
    }
    let changes: Arc<[Change]> = changes.into();
    let refreshed = ask::every_core(core, STEP_TIMEOUT, move |core| {
        changes.iter().for_each(|change| refresh(&core, change));
        Box::pin(async {})
    });
    refreshed.await.into_iter().collect()
}

/// Gives each sink of the source a number, which it keeps while the source exists. The caller flushes them
/// before it accepts hooks.
pub fn number_sinks(
    home: &Shard<NodeDisk>,
    source: &Arc<ManagedSource>,
) -> Result<(), TooManySinks> {
    for sink in source.sink_names() {
        home.sink_no(
            source.tenant().as_bytes(),
            source.name().as_bytes(),
            sink.as_bytes(),
        )
        .map_err(|_| TooManySinks)?;
    }
    let user = Arc::downgrade(source);
    home.keep_sink_names(&sink_numbers(home, source), move || user.strong_count() > 0);
    Ok(())
}

/// The numbers that the shard has for the source's sinks.
fn sink_numbers(shard: &Shard<NodeDisk>, source: &ManagedSource) -> Vec<SinkNo> {
    let (tenant, name) = (source.tenant().as_bytes(), source.name().as_bytes());
    let state = shard.store.state();
    let find = |sink: &str| state.names().find(tenant, name, sink.as_bytes());
    source.sink_names().filter_map(find).collect()
}

/// Makes this core's ingest and dispatch use the catalog's current revision of a source.
fn refresh(core: &Core, change: &Change) {
    if let Some(ingest) = core.ingest() {
        ingest.sources().invalidate(&change.tenant, &change.name);
    }
    for shard in core.shards().iter() {
        let revisions = change.old.iter().chain(&change.new);
        for sink in revisions.flat_map(|source| sink_numbers(shard, source)) {
            shard.dispatch.refresh(sink);
        }
    }
    set_ttl_limit(core);
}

/// Limits the lifetime of restored dedupe keys to the longest TTL of any source.
fn set_ttl_limit(core: &Core) {
    let longest = core.config().longest_ttl_seconds();
    core.claims().set_ttl_max(longest.max(TTL_DEFAULT_S));
}

/// The source's undelivered deliveries on all cores, and how many of them are in flight.
pub async fn deliveries(
    core: &Rc<Core>,
    source: Arc<ManagedSource>,
) -> Result<(u64, u64), NoAnswer> {
    let answers = ask::every_core(core, STEP_TIMEOUT, move |core| {
        let (mut waiting, mut in_flight) = (0, 0);
        for shard in core.shards().iter() {
            for sink in sink_numbers(shard, &source) {
                waiting += shard.store.state().sink_counts(sink).waiting;
                in_flight += u64::from(shard.dispatch.sink_load(sink).1);
            }
        }
        Box::pin(std::future::ready((waiting, in_flight)))
    });
    answers.await.into_iter().try_fold((0, 0), |sum, answer| {
        answer.map(|(waiting, in_flight)| (sum.0 + waiting, sum.1 + in_flight))
    })
}

/// Fills the catalog from the state of shard 0, without yielding. For offline commands.
pub fn load(config: &Config, state: &State) -> Result<(), Unreadable> {
    let cipher = SourceCipher::of(config);
    for (key, row) in state.table(table::SOURCES).iter() {
        load_stored(config, &cipher, key, row)?;
    }
    Ok(())
}

/// Loads one stored source into the catalog. Returns the row encoded again if the encryption key or `secrets.encrypt`
/// has changed since it was written.
fn load_stored(
    config: &Config,
    cipher: &SourceCipher,
    key: &[u8],
    row: &[u8],
) -> Result<Option<Vec<u8>>, Unreadable> {
    let json = match cipher.decode(key, row) {
        Err(_) if config.secrets.skips_unreadable => {
            let source = String::from_utf8_lossy(key);
            tracing::error!(%source, "a managed source cannot be decrypted and is skipped");
            return Ok(None);
        }
        // The node starts anyway, because an operator can replace a lost signing key, or remove the backups, without
        // knowing that the sources are encrypted with that key. The source stays locked until the key is back.
        Err(error) if error.needs_signing_key => {
            let source = String::from_utf8_lossy(key);
            tracing::error!(%source, "a managed source is locked, because its key is not in backup.signing_key");
            config.managed.lock(source.into());
            return Ok(None);
        }
        json => json?,
    };
    load_row(config, key, &json);
    Ok((!cipher.is_current(row)).then(|| cipher.encode(key, &json)))
}

/// Loads the sources of shard 0, and stores them again if their encryption has changed.
async fn load_and_rewrite(
    core: &Core,
    config: &Config,
    home: &Shard<NodeDisk>,
) -> Result<(), Unreadable> {
    let next = |after: Option<&[u8]>| {
        let state = home.store.state();
        let (key, row) = state.table(table::SOURCES).after(after).next()?;
        Some((key.to_vec(), row.to_vec()))
    };
    let (cipher, mut batch, mut current) = (SourceCipher::of(config), Batch::default(), next(None));
    while let Some((key, row)) = current {
        if let Some(row) = load_stored(config, &cipher, &key, &row)? {
            batch.put(table::SOURCES, &key, row);
        }
        current = next(Some(&key));
        if (batch.bytes() > REWRITE_BYTES || (batch.bytes() > 0 && current.is_none()))
            && let Err(error) = home.commit.write_rows(std::mem::take(&mut batch)).await
        {
            tracing::error!(%error, "cannot change the encryption of the stored sources; keep the old key and restart the node");
        }
        ankusa_routing::yield_if_due(core.host()).await;
    }
    Ok(())
}

pub(crate) fn load_row(config: &Config, key: &[u8], row: &[u8]) {
    let key = String::from_utf8_lossy(key);
    let (tenant, name) = key.split_once('/').unwrap_or_default();
    let row: Value = serde_json::from_slice(row).unwrap_or_default();
    let revision = row["revision"].as_u64().unwrap_or_default();
    match ManagedSource::read(tenant, name, revision, &row["settings"]) {
        Ok((source, findings)) => {
            for error in findings.placeholders() {
                tracing::warn!(tenant, source = name, %error, "a managed source has a placeholder as its secret; replace it");
            }
            for error in findings.tolerated() {
                tracing::error!(tenant, source = name, %error, "a managed source has an invalid setting; correct it");
            }
            config.managed.set(key.to_string(), Some(Arc::new(source)));
        }
        // Refusing to start would leave no way to replace the source.
        Err(error) => tracing::error!(
            tenant, source = name, %error,
            "this version cannot load a managed source; create it again and replay its dead letters"
        ),
    }
}

/// Fills the catalog on core 0, and waits for that on the other cores. Every core calls it after
/// opening its shards and before it restores dedupe keys, replays the intake log or delivers.
pub async fn load_at_startup(core: &Rc<Core>) -> Result<(), Unreadable> {
    let config = core.config();
    if core.index() != 0 {
        while !config.managed.is_loaded() {
            core.host().sleep(STARTUP_POLL).await;
        }
        return Ok(());
    }
    if let Ok(home) = core.home() {
        pauses::load(&config, &home.store.state());
        load_and_rewrite(core, &config, &home).await?;
    }
    for source in config.managed.all() {
        add_labels(core, &source);
        ankusa_routing::yield_if_due(core.host()).await;
    }
    warn_of_hidden_sources(&config);
    // Set the TTL limit on every core. Even a core that misses the timeout gets this message before any restored dedupe
    // keys.
    ask::every_core(core, STEP_TIMEOUT, |core| {
        set_ttl_limit(&core);
        Box::pin(async {})
    })
    .await;
    config.managed.set_loaded();
    Ok(())
}

/// Logs each source of the file that receives the requests of a managed source.
pub fn warn_of_hidden_sources(config: &Config) {
    for file in &config.sources {
        let same_name = config.managed.get(&file.tenant, &file.name);
        let below = config.managed.page(&file.name, "", 1);
        for hidden in same_name.iter().chain(&below) {
            let (tenant, source) = (hidden.tenant(), hidden.name());
            if config.file_has_path(tenant, source) {
                tracing::warn!(
                    tenant,
                    source,
                    "sources.{} in the configuration file hides a managed source",
                    file.name
                );
            }
        }
    }
}

/// Adds the managed sources to a core's table of sources, and keeps the sink names of all.
pub fn attach(core: &Core, config: &Arc<Config>, sources: &SourceTable) {
    if let Ok(home) = core.home() {
        let observer = Rc::clone(core.observer());
        let binding = CoreBinding { home, observer };
        sources
            .all
            .iter()
            .for_each(|source| binding.keep_sinks(source));
        sources.set_managed(config, Box::new(binding));
    }
}

struct CoreBinding {
    home: Rc<Shard<NodeDisk>>,
    observer: Rc<CoreObserver>,
}

impl Binding for CoreBinding {
    fn index(&self, key: &str) -> usize {
        self.observer.managed_index(key)
    }

    fn keep_sinks(&self, source: &Rc<Source>) {
        let user = Rc::downgrade(source);
        self.home
            .keep_sink_names(&source.sinks, move || user.strong_count() > 0);
    }

    fn sink_no(&self, tenant: &[u8], source: &[u8], sink: &[u8]) -> Option<SinkNo> {
        let number = self.home.store.state().names().find(tenant, source, sink)?;
        // A request can arrive before this core has been told that the source has changed. Without this refresh, the
        // dispatcher would still treat a recreated sink as deleted.
        self.home.dispatch.refresh(number);
        Some(number)
    }
}
