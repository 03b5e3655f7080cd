//! Pauses and resumes sinks durably. Runs on core 0.
//!
//! A stored value overrides the sink's `paused` setting. A pause is first stored on this node as
//! *pending*, so that it takes effect while the settings log is unavailable.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_commit::rows::{Batch, table};
use ankusa_config::Config;
use ankusa_config::managed::ManagedSource;
use ankusa_cores::Core;
use ankusa_cores::ask::{self, NoAnswer};
use ankusa_runtime::names::SinkId;
use ankusa_wal::{Host, State, TaskClass};

use super::log::Change;
use super::{
    PAUSE, PAUSE_LOCK, PENDING_PAUSE, Proposal, SettingsError, commit, detached, local, service,
};
use crate::Membership;

const CORE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Why a pause or a resume was not confirmed.
#[derive(Debug, thiserror::Error)]
pub enum PauseError {
    /// The change could not be stored, or its outcome is not known.
    #[error(transparent)]
    Failed(#[from] SettingsError),
    /// The pause is in effect on this node only, because the settings log could not be written.
    #[error(
        "the sink is paused on this node, which adds the pause to the settings log as soon as it can: {0}"
    )]
    NotLogged(SettingsError),
}

/// Applies the stored pauses. Must run before any delivery starts.
pub(crate) fn load(config: &Config, state: &State) {
    for (key, value) in state.table(table::SETTINGS).iter() {
        let key = String::from_utf8_lossy(key);
        if let Some(sink) = key.strip_prefix(PAUSE) {
            config.managed.pauses().set(sink, Some(value == b"true"));
        } else if let Some(sink) = key.strip_prefix(PENDING_PAUSE) {
            config.managed.pauses().set_pending(sink, true);
        }
    }
}

/// The changes that store a sink's pause, or delete it if `value` is `None`. With `is_locked`, a tenant cannot end the
/// pause.
pub(super) fn changes(sink: &str, value: Option<bool>, is_locked: bool) -> [Change; 2] {
    [
        (format!("{PAUSE}{sink}"), value.map(Into::into)),
        (
            format!("{PAUSE_LOCK}{sink}"),
            is_locked.then(|| true.into()),
        ),
    ]
}

/// Whether a sink's pause is one that its tenant cannot end: it comes from the configuration file or from a credential
/// of the whole node. A pending pause counts too, because its author is unknown. `configured` is the sink's own
/// `paused` setting.
pub fn is_locked(core: &Core, sink: &str, configured: bool) -> bool {
    let config = core.config();
    let SinkId { tenant, source, .. } = names(sink);
    let (pauses, key) = (config.managed.pauses(), format!("{PAUSE_LOCK}{sink}"));
    pauses.pending().contains(sink)
        || match pauses.stored(sink) {
            Some(paused) => {
                paused
                    && core.home().is_ok_and(|home| {
                        home.store
                            .state()
                            .table(table::SETTINGS)
                            .get(key.as_bytes())
                            .is_some()
                    })
            }
            None => configured && !config.is_managed(tenant, source),
        }
}

/// Pauses or resumes the sink `tenant/source/sink`, whose own `paused` setting is `configured`.
pub async fn set(
    core: &Rc<Core>,
    membership: &Membership,
    sink: String,
    paused: bool,
    configured: bool,
    is_by_tenant: bool,
) -> Result<(), PauseError> {
    let config = core.config();
    let pauses = config.managed.pauses();
    let was_pending = pauses.pending().contains(&sink);
    if service(membership).is_some() && paused != was_pending {
        let row = (format!("{PENDING_PAUSE}{sink}"), paused.then(Vec::new));
        let write =
            async move |core: Rc<Core>, _| local::write(&core, vec![row], Batch::default()).await;
        detached(core, membership, write).await?;
    }
    let value = (paused || configured).then_some(paused);
    let proposal = Proposal {
        changes: changes(&sink, value, paused && !is_by_tenant).into(),
        expected: None,
    };
    let write = async move |core: Rc<Core>, membership| {
        commit(&core, &membership, proposal, Batch::default()).await
    };
    match detached(core, membership, write).await {
        Err(error) if paused && service(membership).is_some() => Err(PauseError::NotLogged(error)),
        // The log could not be written, but the resume has succeeded anyway: it has removed a pending pause, which the
        // log never had.
        Err(_) if was_pending && pauses.stored(&sink) == value => Ok(()),
        result => Ok(result?),
    }
}

/// Makes every shard apply the current pauses of these sinks.
pub(super) async fn refresh(core: &Rc<Core>, sinks: Vec<String>) -> Result<(), NoAnswer> {
    if sinks.is_empty() {
        return Ok(());
    }
    let sinks: Arc<[String]> = sinks.into();
    let refreshed = ask::every_core(core, CORE_TIMEOUT, move |core| {
        for shard in core.shards().iter() {
            for sink in sinks.iter() {
                let number = names(sink).number(&shard.store.state());
                if let Some(number) = number {
                    shard.dispatch.refresh(number);
                    // This builds the sink of a managed source, so that `status` shows its pause.
                    shard.dispatch.sink_state(number);
                }
            }
        }
        Box::pin(async {})
    });
    refreshed.await.into_iter().collect()
}

fn names(sink: &str) -> SinkId<&str> {
    let mut parts = sink.splitn(3, '/');
    SinkId::from([(); 3].map(|()| parts.next().unwrap_or_default()))
}

/// Whether the stored pause or resume of a sink is deleted when its `paused` setting goes from `old` to `new`. `None`
/// means that the sink does not exist. `stored` is true for a pause and false for a resume.
///
/// Both end when the sink is removed. A resume also ends when the setting is false, and a pause when the setting
/// changes from true to false. The stored value is kept while the setting is true, because other nodes may not have
/// reloaded that setting yet.
fn ends(stored: bool, old: Option<bool>, new: Option<bool>) -> bool {
    match new {
        None => true,
        Some(new) => !new && (!stored || old == Some(true)),
    }
}

/// The deletions of the stored pauses and resumes that end with a change of a managed source.
pub(crate) fn ended_by_source(
    config: &Config,
    old: &ManagedSource,
    new: Option<&ManagedSource>,
) -> Vec<Change> {
    if !config.is_managed(old.tenant(), old.name()) {
        return Vec::new();
    }
    let ended = old.sinks().iter().filter_map(|sink| {
        let key = format!("{}/{}/{}", old.tenant(), old.name(), sink.name);
        let stored = config.managed.pauses().stored(&key)?;
        let now = new.and_then(|new| new.sinks().iter().find(|own| own.name == sink.name));
        ends(stored, Some(sink.paused), now.map(|sink| sink.paused))
            .then(|| changes(&key, None, false))
    });
    ended.flatten().collect()
}

/// Whether a sink stays paused after a change that leaves its `paused` setting false.
pub fn outlasts_setting(config: &Config, old: &ManagedSource, sink: &str) -> bool {
    let key = format!("{}/{}/{sink}", old.tenant(), old.name());
    let setting = old
        .sinks()
        .iter()
        .find(|own| own.name == sink)
        .map(|own| own.paused);
    config.managed.pauses().stored(&key) == Some(true) && !ends(true, setting, Some(false))
}

/// Deletes the stored values that the configuration file has ended. `old` is the configuration before
/// a reload.
pub fn follow_file(core: &Rc<Core>, membership: &Membership, old: Option<&Config>) {
    let config = core.config();
    let mut ended = config.managed.pauses().all();
    ended.retain(|key, stored| {
        let id = names(key);
        let SinkId { tenant, source, .. } = id;
        let paused = |config: &Config| {
            let source = config.source(tenant, source).filter(|s| !s.is_managed())?;
            Some(source.sink(id.sink)?.paused)
        };
        let is_managed = config.is_managed(tenant, source);
        // In a fleet, the value of a sink that this node's file lacks is kept, because another node's file may have
        // that sink.
        let is_foreign = paused(&config).is_none() && config.sharing.is_shared;
        !is_managed && !is_foreign && ends(*stored, old.and_then(paused), paused(&config))
    });
    if ended.is_empty() {
        return;
    }
    let (host, core, membership) = (core.host(), Rc::clone(core), membership.clone());
    host.start(TaskClass::Dispatch, async move {
        while !core.is_stopping() {
            ended.retain(|key, stored| config.managed.pauses().stored(key) == Some(*stored));
            let deletions = ended.keys().flat_map(|key| changes(key, None, false));
            let proposal = Proposal {
                changes: deletions.collect(),
                expected: None,
            };
            if ended.is_empty()
                || commit(&core, &membership, proposal, Batch::default())
                    .await
                    .is_ok()
            {
                return;
            }
            core.host().sleep(RETRY_DELAY).await;
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_value_ends_when_the_setting_becomes_false_or_the_sink_is_removed() {
        assert!(!ends(true, Some(false), Some(false)));
        assert!(!ends(true, None, Some(false)));
        assert!(!ends(true, Some(false), Some(true)));
        assert!(ends(true, Some(true), Some(false)));
        assert!(ends(true, Some(false), None));
        assert!(!ends(false, Some(true), Some(true)));
        assert!(ends(false, None, Some(false)));
    }
}
