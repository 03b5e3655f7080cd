//! The boot step that waits for the owner of the node ID, and restores an empty data directory from the backup stores.
//!
//! The restore runs on its own thread, because a store can block for a long time. The main thread
//! handles signals, reports progress and extends the start timeout of systemd.

use std::ops::ControlFlow;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ankusa_backup::{Stores, Unavailable};
use ankusa_config::Config;
use ankusa_cores::Event;
use ankusa_fleet::startup;
use ankusa_host_loss::restore::{self, Choice, Request};
use ankusa_host_loss::takeover::liveness;
use ankusa_runtime::exit::Exit;
use ankusa_runtime::system::System;
use ankusa_runtime::{FlagFile, text};

use super::{fail, signals, systemd};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of progress lines in the log and of notifications to systemd.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Waits while another host has the ID, and restores a data directory that holds no store. On `Break` the process
/// must exit: the restore failed, or a signal interrupted it and the next start repeats it.
pub(super) fn before_open(
    system: &System,
    config: &Config,
    events: &Receiver<Event>,
) -> ControlFlow<Exit> {
    let is_empty = restore::is_needed(config);
    let has_work =
        is_empty || (config.waits_for_owner() && liveness::may_displace_owner(system, config));
    if !has_work {
        return ControlFlow::Continue(());
    }
    let status = Arc::new(Mutex::new(String::from(match is_empty {
        true => "the data directory is empty; looking for a backup",
        false => "checking whether another host runs this node",
    })));
    let (done, result) = channel();
    let spawned = system.spawn("restore", {
        let (system, config, status) = (system.clone(), config.clone(), Arc::clone(&status));
        let set = move |text| *status.lock().unwrap_or_else(PoisonError::into_inner) = text;
        move || {
            let result = match is_empty {
                true => restore_with_retries(&system, &config, set),
                false => wait_with_store(&system, &config, &set),
            };
            drop(done.send(result));
        }
    });
    if let Err(e) = spawned {
        return ControlFlow::Break(fail(&format!("cannot start the restore thread: {e}")));
    }
    let mut next_report = system.now();
    let restored = loop {
        match result.try_recv() {
            Err(TryRecvError::Empty) => {}
            restored => break restored,
        }
        if system.now() >= next_report {
            next_report = system.now() + REPORT_INTERVAL;
            systemd::extend_timeout(REPORT_INTERVAL * 4);
            let text = status.lock().unwrap_or_else(PoisonError::into_inner);
            tracing::info!("{text}");
            systemd::status(&text);
        }
        if let Ok(Event::Signal(signal)) = system.recv_timeout(events, POLL_INTERVAL) {
            if signals::stops(signal) {
                tracing::info!("stopped before the restore completed; the next start repeats it");
                return ControlFlow::Break(Exit::Ok);
            }
            tracing::warn!(
                "reload ignored: the node is restoring or waiting for a backup store; restart it \
                 to apply a changed configuration"
            );
        }
    };
    systemd::extend_timeout(REPORT_INTERVAL * 4);
    match restored {
        Ok(Ok(())) => ControlFlow::Continue(()),
        Ok(Err(error)) => ControlFlow::Break(fail(&config.in_commands(&error.to_string()))),
        Err(_) => ControlFlow::Break(fail("the restore thread panicked")),
    }
}

/// A node that has its store starts even if it cannot ask the owner.
fn wait_with_store(
    system: &System,
    config: &Config,
    set_status: &dyn Fn(String),
) -> Result<(), restore::Error> {
    if let Err(error) = liveness::wait(config, &Stores::open(system, config, None)?, set_status) {
        tracing::warn!("cannot check whether another host runs this node: {error}");
    }
    Ok(())
}

fn wait_without_store(
    config: &Config,
    stores: &Stores,
    set_status: &dyn Fn(String),
) -> Result<(), Unavailable> {
    if FlagFile::TakeOver.take(&config.node.data_dir)
        || liveness::possible_owner(config, stores)?.is_none()
    {
        return Ok(());
    }
    liveness::wait(config, stores, set_status).map_err(|error| stores.list[0].unavailable(&error))
}

/// Retries for as long as a store is unavailable. After `backup.fallback_after_ms`, a backup in the
/// other store is accepted.
fn restore_with_retries(
    system: &System,
    config: &Config,
    set_status: impl Fn(String) + Sync,
) -> Result<(), restore::Error> {
    let stores = Stores::open(system, config, None)?;
    let mut failing_since: Option<Instant> = None;
    let mut must_ask = config.waits_for_owner();
    let restored = loop {
        let waited = failing_since.map_or(Duration::ZERO, |since| system.now() - since);
        let request = Request {
            actor: "ankusa serve",
            choice: Choice::NewestValid,
            only: None,
            may_fall_back: waited >= config.backup.fallback_after,
            repeats_deliveries: false,
        };
        let mut progress = |step: &str, done, total| set_status(text::progress(step, done, total));
        let asked = match must_ask {
            true => wait_without_store(config, &stores, &set_status),
            false => Ok(()),
        };
        must_ask = asked.is_err();
        let can_use_secondary = request.may_fall_back && stores.list.len() > 1;
        let result = match asked {
            Err(error) if !can_use_secondary => Err(restore::Error::Unavailable(error)),
            _ => restore::run(config, &stores, request, &mut progress),
        };
        match result {
            Err(error) if error.is_temporary() => {
                let text = format!(
                    "{error}. The data directory is empty, so the node waits and retries. \
                     Restart it if you change the configuration"
                );
                if failing_since.is_none() {
                    failing_since = Some(system.now());
                    tracing::error!("{text}");
                }
                set_status(text);
                system.sleep(RETRY_INTERVAL);
            }
            result => break result?,
        }
    };
    match restored {
        Some(restored) => {
            tracing::info!("{restored}");
            startup::mark_if_handed_over(system, config, &restored.plan.manifest);
            if let Some(warning) = restored.warning() {
                tracing::error!("{warning}");
            }
            if let Some(warning) = restored.quarantine_warning(config) {
                tracing::warn!("{warning}");
            }
        }
        None => tracing::info!(
            "node {} has no backup in {}; creating a new store",
            stores.names.prefix,
            stores.describe()
        ),
    }
    Ok(())
}
