//! Checks `to_source` and `to_sink` of a replay before the job starts.
//!
//! These members send dead letters to another source or sink of the same tenant, for example after a sink was renamed.
//! Runs on the admin core.

use std::collections::BTreeSet;
use std::rc::Rc;

use ankusa_config::Config;
use ankusa_config::access::Role;
use ankusa_config::resolved::Source;
use ankusa_cores::Core;
use ankusa_jobs::backlog::{self, Backlog};
use ankusa_jobs::replay::job::Selection;
use ankusa_net::types::StatusCode;

use super::invalid::invalid_because;
use super::reply::Refused;

/// Refuses a target that the tenant of the dead letters does not have. Also refuses `to_sink` if the selection has dead
/// letters of several removed sinks, and a move by a caller below admin to a source that signs its deliveries as the
/// provider.
pub(super) async fn check(
    core: &Rc<Core>,
    selection: &Selection,
    role: Role,
) -> Result<(), Refused> {
    let mut backlogs = backlog::of_node(core).await?;
    backlogs.retain(|b| {
        selection.has_source(b.tenant.as_bytes(), b.source.as_bytes())
            && selection.has_sink(b.sink.as_bytes())
    });
    decide(&core.config(), selection, &backlogs, role)
}

fn decide(
    config: &Config,
    selection: &Selection,
    backlogs: &[Backlog],
    role: Role,
) -> Result<(), Refused> {
    let source = selection.to_source.as_ref().or(selection.source.as_ref());
    let source = source.map_or("", String::as_str);
    let tenants = backlogs.iter().map(|backlog| &backlog.tenant);
    let tenants: BTreeSet<_> = tenants.chain(&selection.tenant).collect();
    let missing = |code, key, reason: String| {
        let refused = Refused::new(StatusCode::NOT_FOUND, code).with("key", key);
        Err(refused.with("reason", reason))
    };
    for tenant in tenants {
        let Some(target) = config.source(tenant, source) else {
            let reason = format!(
                "tenant {tenant} has no source {source}, and a replay never moves hooks to another tenant"
            );
            return missing("unknown_source", "to_source", reason);
        };
        let is_moved = selection.source.as_deref() != Some(source);
        if is_moved && role < Role::Admin && signs_as_provider(&target) {
            return Err(super::access::forbidden(format!(
                "source {tenant}/{source} has a sink with sign_as: provider, so only an admin may give it hooks that it has not verified"
            )));
        }
        if let Some(sink) = &selection.to_sink
            && !target.sinks.iter().any(|own| own.name == *sink)
        {
            let reason = format!("source {tenant}/{source} has no sink {sink}");
            return missing("unknown_sink", "to_sink", reason);
        }
    }
    let removed = backlogs
        .iter()
        .filter(|backlog| !backlog.has_no_sink() && !backlog.is_configured(config));
    let removed: BTreeSet<_> = removed.map(|backlog| backlog.sink.as_str()).collect();
    if selection.to_sink.is_some() && removed.len() > 1 {
        let sinks = Vec::from_iter(removed).join(", ");
        let reason = format!("several removed sinks have dead letters; select one of {sinks}");
        return Err(invalid_because("sink", reason));
    }
    Ok(())
}

fn signs_as_provider(source: &Source) -> bool {
    let mut sinks = source.as_written().request_rules();
    sinks.any(|(_, rules)| rules.provider_keys.is_some())
}
