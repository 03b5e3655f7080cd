//! Reloads the configuration file, and reports the result to the log, the metrics and whoever requested the reload.
//!
//! A configuration is applied on every core or on none. Each core first *prepares* its sources and sinks, which can
//! fail. Only when all have succeeded are they told to switch.
//!
//! New credentials of a store are on *trial*: the old ones stay in use until the store has accepted the new ones. A
//! trial that passes after its reload has ended is applied later in the same way. Runs on the main thread.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_config::{Config, Env, Origin};
use ankusa_cores::{Event, ReloadNo, Round};
use ankusa_fleet::settings::pauses;
use ankusa_operations::reload::requests::{Outcome, ReloadError, Report};
use ankusa_operations::reload::{self, Next, trials};
use ankusa_runtime::metrics::Metric;
use ankusa_wal::TaskClass;

use super::{Node, add_labels, level, systemd};

/// How long the cores may take to prepare a new configuration.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the result of a reload waits for a store to accept new credentials.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the tasks of the node may take to notice a reload, and to let go of the old configuration.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Node<'_> {
    /// Reloads the configuration and answers the waiting requests.
    pub(super) fn reload(&mut self) {
        let requests = self.services.reloads.take();
        systemd::reloading();
        let old = Arc::clone(&self.config);
        let outcome = self.apply_file();
        let restart = &self.config.runtime.pending_restart;
        let registry = &self.registry;
        registry.node_set(Metric::ConfigReloadFailed, outcome.is_err().into());
        for (metric, keys) in [
            (Metric::ConfigRestartNeeded, &restart.keys),
            (Metric::ConfigReplacementUnsafe, &restart.unsafe_keys),
        ] {
            registry.node_set_series(metric, 0, (!keys.is_empty()).into());
        }
        match &outcome {
            Ok(report) => log(report),
            Err(error) => tracing::error!("{error}"),
        }
        systemd::ready(&self.status);
        for request in requests {
            // The sender may have stopped waiting.
            let _ = request.try_send(outcome.clone());
        }
        // The simulated nodes share one heap.
        if self.state.system().simulator().is_none() {
            self.release_memory(old);
        }
    }

    /// Frees the previous configuration here, so that no core has to, and returns the memory of the reload to the kernel.
    fn release_memory(&mut self, old: Arc<Config>) {
        self.wait_while(RELEASE_TIMEOUT, |node| {
            !Arc::ptr_eq(&old, &node.config) && Arc::strong_count(&old) > 1
        });
        drop(old);
        ankusa_config::memory::release_freed();
    }

    fn apply_file(&mut self) -> Outcome {
        let env = match self.state.system().simulator() {
            Some(_) => Env::default(),
            None => Env::process(),
        };
        let Next {
            mut config,
            mut diff,
            mut warnings,
        } = reload::read(&self.config, self.body_bytes_held_max, &env)
            .map_err(|error| ReloadError::Refused(error.to_string()))?;
        let trials = trials::start(self.state.system(), &self.config, &mut config);
        let old = Arc::clone(&self.config);
        self.apply(config)?;
        self.trials = trials;
        if self.config.has_wal() {
            let old = Arc::clone(&old);
            self.call(0, move |core| {
                pauses::follow_file(core, &core.services.membership, Some(&old))
            });
        }
        // This also waits until every core has applied the configuration.
        warnings.extend(self.removed_backlogs(Some(&old)));
        warnings.extend(reload::removed_urls(&old, &self.config));
        warnings.extend(self.data_dir_warning());
        if !self.trials.is_empty() && self.config.sharing.is_shared {
            warnings.push("`config pull` does not copy the keys of backup.store. Revoke an old key only after every host has the new one and has reloaded".into());
        }
        self.wait_for_trials();
        for store in self.apply_passed_trials() {
            if !diff.live.iter().any(|key| key.starts_with(store)) {
                diff.live.push(store.into());
            }
        }
        for (store, trial) in &self.trials {
            diff.live.retain(|key| !key.starts_with(store));
            warnings.push(trial.warning(store));
        }
        let file = match &self.config.origin {
            Origin::File(file) if ankusa_config::inline::is_named_by(file) => Some(file.clone()),
            Origin::File(file) => std::path::absolute(file).ok(),
            Origin::Tryout => None,
        };
        let restart = self.config.runtime.pending_restart.clone();
        Ok(Report {
            instance: self.config.node.name.clone(),
            file_sha256: file.as_deref().and_then(reload::requests::file_sha256),
            file: file.map(|file| file.display().to_string()),
            summary: reload::summary(&old, &self.config, &diff.live),
            changed: diff.live,
            credentials_pending: self.trials.keys().map(|key| key.to_string()).collect(),
            restart_needed: restart.keys,
            replacement_unsafe: restart.unsafe_keys,
            warnings,
        })
    }

    /// Waits for the first answer of each store.
    fn wait_for_trials(&mut self) {
        let is_open = |trial: &mut trials::Trial| !trial.has_passed() && trial.latest.is_none();
        self.wait_while(TRIAL_TIMEOUT, |node| node.trials.values_mut().any(is_open));
    }

    /// The wait also ends if another reload or a stop is requested.
    fn wait_while(&mut self, timeout: Duration, holds: impl Fn(&mut Self) -> bool) {
        let end = self.state.system().now() + timeout;
        while holds(self) && self.held.is_empty() && self.state.system().now() < end {
            let event = self.receive(POLL_INTERVAL);
            self.held.extend(event);
        }
    }

    /// Switches to the credentials that have worked, and returns their stores.
    pub(super) fn apply_passed_trials(&mut self) -> Vec<&'static str> {
        let trials = self.trials.iter_mut();
        let passed =
            Vec::from_iter(trials.filter_map(|(key, own)| own.has_passed().then_some(*key)));
        if passed.is_empty() {
            return passed;
        }
        let mut config = Config::clone(&self.config);
        for key in &passed {
            config.set_credentials(key, self.trials[key].credentials.clone());
            config.runtime.stores_on_trial.retain(|own| own != key);
        }
        // Resolve the sources now, on the main thread. Otherwise the first core that needs them would do that work.
        config.catalog();
        if let Err(error) = self.apply(config) {
            tracing::error!("cannot apply the new credentials of a store: {error}");
            return Vec::new();
        }
        self.trials.retain(|key, _| !passed.contains(key));
        // The operator may revoke the old key at once, so the log cannot wait for its next poll.
        self.ask_cores(|core| {
            let log = core.intake().and_then(|own| own.adapter.bucket());
            if let Some(log) = log.filter(|_| core.index() == 0) {
                log.set_config(&core.config());
            }
        });
        tracing::info!("new credentials are in use for {}", passed.join(", "));
        passed
    }

    /// Applies a configuration on every core, or on none.
    fn apply(&mut self, config: Config) -> Result<(), ReloadError> {
        self.reload = self.reload.next();
        let number = self.reload;
        add_labels(&self.registry, &config);
        let config = Arc::new(config);
        for core in 0..self.cores {
            let config = Arc::clone(&config);
            self.call(core, move |core| {
                core.prepared.expect(number);
                let core = Rc::clone(core);
                let host = core.shared_host();
                host.start(TaskClass::Dispatch, async move {
                    let made = reload::prepare(&core, &config).await;
                    let result = made.map(|made| core.prepared.put(number, made));
                    core.tell(Event::Prepared {
                        core: core.index(),
                        reload: number,
                        result,
                    });
                });
            });
        }
        if let Err(error) = self.all_prepared(number) {
            for core in 0..self.cores {
                self.call(core, move |core| core.prepared.abandon(number));
            }
            return Err(error);
        }
        for core in 0..self.cores {
            self.call(core, move |core| {
                if let Some(prepared) = core.prepared.take(number) {
                    core.apply(prepared);
                }
            });
        }
        self.log
            .inspect(|log| log.set_level(level(config.log.level)));
        self.acme().inspect(|acme| acme.retry());
        self.services.health.memory().reload(&self.state, &config);
        self.services.backups.reload(&config);
        self.pull().inspect(|port| port.reload(&config));
        self.fleet().inspect(|fleet| fleet.reload(&config));
        self.services.events.archive().reload(&self.config, &config);
        if let Some(history) = self.services.events.history() {
            history.reload(&config);
        }
        self.config = config;
        Ok(())
    }

    fn all_prepared(&mut self, number: ReloadNo) -> Result<(), ReloadError> {
        let end = self.state.system().now() + PREPARE_TIMEOUT;
        let mut round = Round::new(number, self.cores);
        while round.left() > 0 {
            self.watchdog.ping_if_due(&self.beats);
            let wait = end.saturating_duration_since(self.state.system().now());
            match self
                .state
                .system()
                .recv_timeout(&self.inbox, wait.min(self.watchdog.tick()))
            {
                Ok(Event::Prepared {
                    core,
                    reload,
                    result,
                }) => round
                    .answer(reload, core, result)
                    .map_err(ReloadError::Refused)?,
                Ok(other) => self.held.push_back(other),
                Err(_) if wait.is_zero() => {
                    let why = format!("{} cores did not respond in time", round.left());
                    return Err(ReloadError::Refused(why));
                }
                Err(_) => {}
            }
        }
        Ok(())
    }
}

fn log(report: &Report) {
    for line in &report.warnings {
        tracing::warn!("{line}");
    }
    let changed = match report.changed.is_empty() {
        true => String::new(),
        false => format!("; changed: {}", report.summary),
    };
    let restart = report.restart_needed.join(", ");
    match (changed.is_empty(), restart.is_empty()) {
        (true, true) if report.credentials_pending.is_empty() => {
            tracing::info!("configuration reloaded; no changes")
        }
        (_, true) => tracing::info!("configuration reloaded{changed}"),
        (_, false) => {
            tracing::warn!("configuration reloaded{changed}; these need a restart: {restart}");
        }
    }
    if !report.replacement_unsafe.is_empty() {
        tracing::error!(
            "{}",
            reload::replacement_warning(&report.replacement_unsafe)
        );
    }
}
