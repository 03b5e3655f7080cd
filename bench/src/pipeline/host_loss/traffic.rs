//! The load on the node that is lost: first normal operation, and then a backup and the loss.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, ensure};

use super::{HostLossArgs, HostLossError};
use crate::child::Node;
use crate::ingest::node_subject;
use crate::load::{LoadPlan, Stop, acked_ids};
use crate::measure::{Measured, Round, Subject, measure_with};
use crate::pipeline::command::command;
use crate::pipeline::rig::{Setup, TIMEOUT, check, open_loop};
use crate::report::Report;

/// Below this share of `--rate`, the report has a warning.
const RATE_SHARE_MIN: f64 = 0.95;

pub(super) struct Traffic<'a> {
    args: &'a HostLossArgs,
    setup: &'a Setup,
    subject: Subject,
    round: Round,
    /// The IDs of all acknowledged hooks, including those of the warm-ups.
    pub(super) acked: Vec<u128>,
}

/// The time from the start of the backup until the loss.
pub(super) struct BeforeLoss {
    /// Hooks acknowledged per second.
    pub(super) rate: f64,
    /// How long the backup took. Its state can be older than `--backup-age` by that much.
    pub(super) backup_seconds: f64,
}

impl<'a> Traffic<'a> {
    pub(super) fn new(
        args: &'a HostLossArgs,
        setup: &'a Setup,
        node: &Node,
        round: usize,
    ) -> Traffic<'a> {
        Traffic {
            args,
            setup,
            subject: node_subject(node, &args.node.data),
            round: args
                .bench
                .round(round, args.connections, args.bodies.mean_bytes()),
            acked: Vec::new(),
        }
    }

    /// Sends hooks for `--duration`, while no backup runs.
    pub(super) fn measure_normal_operation(&mut self, report: &mut Report) -> Result<Measured> {
        let measured = self.send(&self.plan())?;
        self.read_ledger()?;
        check(report, &self.setup.name, &measured)?;
        self.warn_if_slow(report, "in normal operation", &measured);
        report.row(measured.row(&self.setup.name, &self.round));
        Ok(measured)
    }

    /// Sends hooks until the host is lost.
    pub(super) fn until_loss(&mut self, report: &mut Report, node: Node) -> Result<BeforeLoss> {
        let data = node.data().to_owned();
        let is_lost = Arc::new(AtomicBool::new(false));
        let plan = LoadPlan {
            stop: Stop::After(self.args.backup_age + TIMEOUT),
            stop_flag: Some(Arc::clone(&is_lost)),
            ..self.plan()
        };
        let (backup, measured) = std::thread::scope(|scope| {
            let sender = scope.spawn(|| self.send(&plan));
            std::thread::sleep(plan.warmup);
            let backup = self.take_backup_and_let_it_age(&node);
            node.kill();
            is_lost.store(true, Ordering::Relaxed);
            let measured = sender.join().ok().context("the load generator panicked")?;
            anyhow::Ok((backup?, measured?))
        })?;
        std::fs::remove_dir_all(data).context("deleting the data directory")?;
        self.read_ledger()?;
        ensure!(
            measured.load.acked_in_window > 0,
            HostLossError::NoTraffic {
                outcomes: measured.load.outcomes
            }
        );
        self.warn_if_slow(report, "after the backup began", &measured);
        Ok(BeforeLoss {
            rate: measured.load.rate(),
            backup_seconds: backup,
        })
    }

    /// The age counts from the end of the command, because the backup can have the state of any moment until then.
    fn take_backup_and_let_it_age(&self, node: &Node) -> Result<f64> {
        let backups = || {
            let count = node.metric("ankusa_backup_runs_total", "ok");
            count.context("the node does not report its backups")
        };
        let backup = command(&self.setup.plan, "backup now")?;
        let before = backups()?;
        std::thread::sleep(self.args.backup_age);
        ensure!(backups()? == before, HostLossError::NewerBackup);
        Ok(backup)
    }

    fn plan(&self) -> LoadPlan {
        LoadPlan {
            ledger: Some(self.ledger()),
            ..open_loop(&self.subject, &self.round, self.args.rate)
        }
    }

    fn send(&self, plan: &LoadPlan) -> Result<Measured> {
        Ok(measure_with(
            &self.subject,
            plan,
            self.args.bodies.samples(),
        )?)
    }

    /// Each load overwrites this file.
    fn ledger(&self) -> PathBuf {
        self.setup.plan.dir.with_file_name("ledger.csv")
    }

    fn read_ledger(&mut self) -> Result<()> {
        let ids = acked_ids(&self.ledger()).context("reading the ledger")?;
        self.acked.extend(ids);
        Ok(())
    }

    fn warn_if_slow(&self, report: &mut Report, when: &str, measured: &Measured) {
        let (rate, offered) = (measured.load.rate(), self.args.rate);
        if rate < RATE_SHARE_MIN * f64::from(offered) {
            report.warn(format!(
                "{}: {when}, only {rate:.0} of {offered} hooks a second were acknowledged",
                self.setup.name
            ));
        }
    }
}
