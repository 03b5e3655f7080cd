//! Collects the facts from which `ankusa_problems::causes` decides that one problem follows from another. Runs on the
//! admin core.
//!
//! For example, if the intake log is in the backup store, an outage of that store explains the problems of both.

use std::collections::BTreeMap;
use std::mem::discriminant;

use ankusa_api::{SinkStatus, Status};
use ankusa_config::{Config, SinkKind};
use ankusa_cores::Core;
use ankusa_fleet::configuration;
use ankusa_problems::Subject;
use ankusa_problems::causes::Circumstances;
use ankusa_routing::yield_if_due;

use crate::Services;

pub(super) async fn of(
    core: &Core,
    services: &Services,
    config: &Config,
    view: &Status,
) -> Circumstances {
    let mut servers_down = BTreeMap::new();
    for sink in &view.sinks {
        servers_down
            .extend(server_down(config, sink).map(|server| (Subject::sink(sink.names()), server)));
        yield_if_due(core.host()).await;
    }
    let kind = |key| config.store(key).as_ref().map(discriminant);
    Circumstances {
        has_bucket_log: config.has_bucket_log(),
        has_one_store: kind("archive.store") == kind("backup.store"),
        is_peer_behind: services
            .membership
            .shared()
            .is_some_and(|fleet| configuration::is_peer_behind(fleet)),
        servers_down,
    }
}

/// If the last failure of an HTTP sink concerns its whole server, such as a refused connection, returns a key for that
/// server. Sinks with the same key are taken to fail for the same reason.
fn server_down(config: &Config, sink: &SinkStatus) -> Option<String> {
    sink.failure
        .cause
        .filter(|cause| cause.meaning().is_of_server)?;
    match &config
        .source(&sink.tenant, &sink.source)?
        .sink(&sink.sink)?
        .kind
    {
        SinkKind::Http(http) => Some(format!(
            "{} {:?} {}",
            sink.tenant, http.url.host, http.url.port
        )),
        _ => None,
    }
}
