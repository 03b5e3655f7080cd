//! Reloads the configuration of a running node, completely or not at all.
//!
//! The main thread reads and validates the file ([`read`]). Every core then builds its new state next to the old
//! one ([`prepare`]), and switches to it only after all cores have succeeded. An invalid file or a failure on any
//! core changes nothing. Keys that need a restart keep their old values and are reported.
//!
//! Requests and deliveries in flight finish with the old configuration. The other deliveries to a removed sink
//! become dead letters when they are next scheduled. A pause set through the admin API stays until the sink's
//! `paused` setting changes in the file.

pub mod data_dir;
mod replacement;
pub mod requests;
pub mod socket;
mod summary;
#[cfg(test)]
mod tests;
pub mod trials;

pub use summary::{removed_urls, summary};

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_config::{Config, ConfigError, Diff, Env, Loaded, Origin, PendingRestart};
use ankusa_cores::ingest::SourceTable;
use ankusa_cores::{Core, Prepared};

/// Timeout for making new sink numbers durable. It is shorter than the main thread's timeout.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum size of a stored hook apart from its body and request head.
const ENVELOPE_BYTES: u64 = 65_536;

/// A validated configuration that is about to be applied.
pub struct Next {
    /// The new configuration, with the old values of keys that need a restart.
    pub config: Config,
    /// The keys that change now, and those that need a restart.
    pub diff: Diff,
    /// Warnings about the new configuration.
    pub warnings: Vec<String>,
}

/// Rereads the configuration from its original location. This blocks, so call it on the main thread.
///
/// `body_bytes_held_max` is the body buffer limit with which each core's listener started. The listener
/// cannot accept a larger body.
pub fn read(current: &Config, body_bytes_held_max: u64, env: &Env) -> Result<Next, ConfigError> {
    let file = match &current.origin {
        Origin::Tryout => None,
        Origin::File(file) => Some(file.as_path()),
    };
    let mut env_file = current.runtime.env_file.clone();
    // An unreadable file must not block the other changes.
    let unread = env_file
        .as_mut()
        .and_then(|file| Some((file.path.display().to_string(), file.refresh().err()?)));
    let warning = unread.as_ref().map(|(path, error)| {
        format!("the node cannot read {path}, so its edits are not applied: {error}")
    });
    let edited = env_file.as_ref().map(|file| file.apply(env.clone()));
    let env = edited.as_ref().unwrap_or(env);
    let loaded = ankusa_config::load(file, env).and_then(|new| new.refuse_newly_unsafe(current));
    let loaded = loaded.map_err(|mut error| {
        error
            .problems
            .extend(warning.clone().map(|text| ankusa_config::Problem {
                path: String::new(),
                place: ankusa_config::Place::Default,
                fault: ankusa_config::Fault::Rule(text),
            }));
        error
    })?;
    // A change of `wal.type` needs a restart, but the file's other keys would apply now. They were validated for a node
    // with a WAL, so they may use features that this node cannot provide.
    if loaded.config.has_wal() && !current.has_wal() {
        return Err(ConfigError {
            file: file.map(Into::into),
            problems: vec![ankusa_config::Problem {
                path: "wal.type".into(),
                place: ankusa_config::Place::Default,
                fault: ankusa_config::Fault::Rule("a change from none needs a restart".into()),
            }],
        });
    }
    let mut next = next(current, loaded, body_bytes_held_max);
    next.config.read_credentials(env);
    let runtime = &mut next.config.runtime;
    runtime.env_file = env_file;
    runtime.pending_restart.keys.extend(env.needing_restart());
    runtime
        .pending_restart
        .keys
        .extend(unread.map(|(path, _)| path));
    next.warnings.extend(warning);
    Ok(next)
}

fn next(current: &Config, mut loaded: Loaded, body_bytes_held_max: u64) -> Next {
    let warnings = loaded.advice_lines();
    let mut diff = Config::diff(current, &loaded.config);
    // IMPORTANT: the admin port keeps its address until a restart, so it must keep its token too, even if the
    // new file moves it to loopback and removes the token.
    if loaded.config.admin.token.is_none() && !current.admin.ip.is_loopback() {
        diff.live.retain(|path| path != "admin.token");
        diff.restart.push("admin.token".into());
    }
    // IMPORTANT: the file was validated as a whole, but only part of it is applied now. A new body limit must
    // wait for a restart unless it fits the running limits of the segments, the queue, the listener, the
    // intake log and the request head.
    const BODY: &str = "http.max_body_bytes";
    let fits = |body_bytes: u64| {
        let largest = body_bytes + current.http.limits.head_bytes + ENVELOPE_BYTES;
        current.wal.segment_bytes > largest
            && current.queue.max_bytes >= largest
            && body_bytes_held_max >= body_bytes
            && current
                .intake
                .as_ref()
                .is_none_or(|intake| intake.max_record_bytes >= body_bytes + ENVELOPE_BYTES)
    };
    for source in &mut loaded.config.sources {
        let name = &source.name;
        if !source.max_body_bytes.is_none_or(fits) {
            source.max_body_bytes = current
                .sources
                .iter()
                .find(|old| old.name == *name)
                .and_then(|old| old.max_body_bytes);
            let key = format!("sources.{name}.max_body_bytes");
            diff.live.retain(|path| *path != key);
            diff.restart.push(key);
        }
    }
    if !fits(loaded.config.http.max_body_bytes) && diff.live.iter().any(|path| path == BODY) {
        diff.live.retain(|path| path != BODY);
        diff.restart.push(BODY.into());
    }
    defer_credentials_of_moved_stores(&mut diff);
    let pending_restart = PendingRestart {
        // `intake.new_node` applies only to the first start and is meant to be removed afterwards, so a change of it
        // needs no restart.
        keys: Vec::from_iter(
            diff.restart
                .iter()
                .filter(|key| *key != "intake.new_node")
                .cloned(),
        ),
        unsafe_keys: replacement::unsafe_settings(current, &loaded.config),
    };
    let mut config = merge(current, loaded.config, &diff);
    config.runtime.pending_restart = pending_restart;
    Next {
        config,
        diff,
        warnings,
    }
}

/// Moves the changed keys of a store from `diff.live` to `diff.restart` if the store moves to another bucket or
/// service. The old bucket stays in use until the restart, and needs its old credentials.
fn defer_credentials_of_moved_stores(diff: &mut Diff) {
    for store in ["backup.store.", "backup.secondary.", "archive.store."] {
        let has_moved = diff.restart.iter().any(|key| {
            let key = key.strip_prefix(store);
            matches!(key, Some("type" | "s3.bucket" | "s3.endpoint"))
        });
        let is_deferred = |key: &mut String| has_moved && key.starts_with(store);
        diff.restart.extend(diff.live.extract_if(.., is_deferred));
    }
}

/// Explains [`PendingRestart::unsafe_keys`].
pub fn replacement_warning(keys: &[String]) -> String {
    format!(
        "the node still uses the old {}, so a replacement host that starts with this file would miss \
         hooks. Restart the node, or change the file back and reload",
        keys.join(", ")
    )
}

/// The new configuration, with the old value of every key that needs a restart.
fn merge(old: &Config, mut new: Config, diff: &Diff) -> Config {
    let stop_ms = (new.node.shutdown_ms, new.node.drain_ms);
    new.node.clone_from(&old.node);
    (new.node.shutdown_ms, new.node.drain_ms) = stop_ms;
    new.log.format = old.log.format;
    let body_bytes = new.http.max_body_bytes;
    let public_url = new.http.public_url.take();
    new.http.clone_from(&old.http);
    new.http.public_url = public_url;
    if diff.live.iter().any(|path| path == "http.max_body_bytes") {
        new.http.max_body_bytes = body_bytes;
    }
    (new.admin.ip, new.admin.port) = (old.admin.ip, old.admin.port);
    if diff.restart.iter().any(|path| path == "admin.token") {
        new.admin.token.clone_from(&old.admin.token);
    }
    let max_live_hooks = new.wal.max_live_hooks;
    new.wal.clone_from(&old.wal);
    new.wal.max_live_hooks = max_live_hooks;
    new.queue.clone_from(&old.queue);
    new.dedupe.clone_from(&old.dedupe);
    new.intake.clone_from(&old.intake);
    new.archive = old.archive.with_keys_of(&new.archive);
    new.backup = old.backup.reloaded(&new.backup);
    new.history.clone_from(&old.history);
    new.pull.clone_from(&old.pull);
    new.secrets.clone_from(&old.secrets);
    new.traces.clone_from(&old.traces);
    new.sharing.keep_from(&old.sharing);
    new.managed.inherit(&old.managed);
    let keeps = |path: &String| diff.restart.contains(path);
    new.effective.retain(|entry| !keeps(&entry.path));
    let kept = old.effective.iter().filter(|entry| keeps(&entry.path));
    new.effective.extend(kept.cloned());
    new.inherit_fit(old);
    new.catalog().inherit_counts(old.catalog());
    ankusa_fleet::managed::warn_of_hidden_sources(&new);
    new
}

/// Builds a core's sources and sinks for `config`. The only side effect is that new sinks get numbers. Those
/// are durable on return, so hooks that refer to them can be acknowledged.
///
/// # Errors
/// A source or sink cannot be built, or the new sink numbers cannot be stored.
pub async fn prepare(core: &Rc<Core>, config: &Arc<Config>) -> Result<Prepared, String> {
    ankusa_fleet::managed::make_room_for_sinks(core).await;
    let sources = source_table(core, config)?;
    let sinks = core.sinks_of(config, &config.catalog().in_file)?;
    // Write only if there are new sinks, so that a secret can be rotated while the store cannot write.
    if let Ok(home) = core.home()
        && home.store.has_names_queued()
        && !home.commit.flush(FLUSH_TIMEOUT).await
    {
        return Err("cannot record the new sinks in the store".into());
    }
    Ok(Prepared {
        config: Arc::clone(config),
        sources: Rc::new(sources),
        sinks: Rc::new(sinks),
    })
}

/// Builds the sources of a core, and numbers their sinks in its home shard.
pub fn source_table(core: &Rc<Core>, config: &Arc<Config>) -> Result<SourceTable, String> {
    let home = config.has_wal().then(|| core.home()).transpose()?;
    let sources = SourceTable::of(
        config,
        config.catalog(),
        |tenant, source, name| match &home {
            Some(home) => home
                .sink_no(tenant, source, name)
                .map_err(|e| e.to_string()),
            // Only stored hooks refer to sinks by number.
            None => Ok(ankusa_wal::SinkNo(0)),
        },
    )?;
    sources.set_fetch(core.provider_fetch(config, true));
    sources.set_tenant_fetch(core.provider_fetch(config, false));
    ankusa_fleet::managed::attach(core, config, &sources);
    Ok(sources)
}
