//! The `fleet` drill: five faults in turn on two nodes under continuous load, and then the rescue
//! of lost nodes by a fleet of three.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::brokers::{expect_refusals, is_bucket};
use super::cluster::{Cluster, ClusterOptions, RECONCILE_DEADLINE};
use super::host::Store;
use super::provider::{Attempt, Provider};
use super::refusals::Refusals;
use super::replace::{Loss, lose_host};
use super::verdict::{Outcome, in_flight, repeated_across};
use super::{Wal, in_directory, shared, until};
use crate::again::{Asked, ask_again};
use crate::client::post;
use crate::ledger::{Answer, Ledger, Sent, body, number_of};
use crate::sink::Sink;

/// A node marks a key as committed in Redis after the ack. This is the time allowed for that.
const PROMOTION_LAG: Duration = Duration::from_secs(1);
/// The other node reads the lost periods every second. This allows a further second for that request.
const LOST_PERIOD_LAG: Duration = Duration::from_secs(2);

/// Options of the `fleet` drill.
#[derive(Clone, Debug, clap::Args)]
pub struct FleetOptions {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// New hooks per second, over both nodes [default: 1000, or 100 with --short]
    #[arg(long)]
    rate: Option<NonZeroU32>,
    /// Run the same faults with 200 hooks in each phase instead of 5000
    #[arg(long)]
    short: bool,
    /// Run only one part of the drill
    #[arg(long, value_enum)]
    only: Option<Part>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Five faults on two independent nodes
    Faults,
    /// Three nodes with fleet.shared, with and without automatic rescue
    Rescue,
}

/// Runs the drill and returns whether it passed.
pub fn run(options: &FleetOptions) -> Result<bool> {
    let mut passed =
        options.only == Some(Part::Rescue) || in_directory("fleet", |dir| run_in(options, dir))?;
    if options.only != Some(Part::Faults) {
        let (cluster, hooks) = (&options.cluster, if options.short { 30 } else { 500 });
        for script in [shared::acceptance(hooks), shared::without_rescue(hooks)] {
            passed &= shared::run(
                "fleet",
                &cluster.binary,
                &script,
                &Refusals::default(),
                |dir| cluster.log.start(dir),
            )?;
        }
    }
    Ok(passed)
}

struct Drill {
    /// Dropped first, so that the provider's open requests end.
    cluster: Cluster,
    provider: Provider,
    sink: Sink,
    wal: Wal,
    hooks: usize,
    losses: Vec<Loss>,
    /// From the start of each replacement until both nodes know its lost period.
    lost_periods_published: Vec<Range<Instant>>,
    redis_killed: Option<Range<Instant>>,
}

/// Causes a fault, repairs it and describes what happened.
type Fault = fn(&mut Drill) -> Result<String>;

fn run_in(options: &FleetOptions, dir: &Path) -> Result<bool> {
    let (hooks, rate) = if options.short {
        (200, 100)
    } else {
        (5000, 1000)
    };
    let (rate, sink) = (
        options.rate.unwrap_or(NonZeroU32::try_from(rate)?),
        Sink::start()?,
    );
    let cluster = Cluster::start(&options.cluster, dir, sink.address(), |_| {})?;
    let provider = Provider::endless(cluster.haproxy.server.address, rate);
    let wal = options.cluster.log.wal;
    let mut drill = Drill {
        cluster,
        provider,
        sink,
        wal,
        hooks,
        losses: Vec::new(),
        lost_periods_published: Vec::new(),
        redis_killed: None,
    };
    let achieved = drill.provider.until_acked(hooks)?;
    println!("fleet: {achieved:.0} hooks/s achieved, {rate} requested");
    // The rolling restart is first, because it tolerates no error left over from another fault.
    let faults: [(&str, Fault); 5] = [
        ("rolling restart", Drill::rolling_restart),
        ("host loss", Drill::host_loss),
        ("primary bucket deleted", Drill::bucket_loss),
        ("Redis failover", Drill::redis_failover),
        ("broker outage", Drill::broker_outage),
    ];
    for (name, fault) in faults {
        let started = Instant::now();
        let summary = fault(&mut drill).context(name)?;
        drill.cluster.haproxy.until_both_up().context(name)?;
        let achieved = drill.provider.until_acked(hooks).context(name)?;
        println!(
            "fleet: {name} ({:.0?}): {summary}; then {achieved:.0} hooks/s",
            started.elapsed()
        );
    }
    drill.finish()
}

impl Drill {
    fn rolling_restart(&mut self) -> Result<String> {
        let started = Instant::now();
        for host in &mut self.cluster.hosts {
            host.stop()?;
            host.serve()?;
            self.cluster.haproxy.until_both_up()?;
        }
        self.provider.until_settled(self.provider.next_event())?;
        let attempts = self.provider.attempts_since(started);
        // A repeat may reach the other node before the first has marked the key as committed.
        let failed = attempts
            .iter()
            .filter(|a| !a.is_ack() && a.error() != Some("dedupe_pending"));
        let failed: Vec<_> = failed.map(|attempt| &attempt.answer).collect();
        ensure!(
            failed.is_empty(),
            "{} requests failed; the first response was {:?}",
            failed.len(),
            failed[0]
        );
        Ok(format!("requests={} failed=0", attempts.len()))
    }

    fn host_loss(&mut self) -> Result<String> {
        let lost = self.lose(0, Store::Primary)?;
        self.cluster.hosts[0].set_cores(2);
        self.serve_replacement(0)?;
        self.cluster.hosts[0].backup_now(Store::Primary)?;
        self.sink.resume();
        Ok(format!("{lost}; replaced with `serve` alone"))
    }

    /// The hosts must survive the bucket that holds their log. They then fill the new bucket, from which a
    /// replacement starts.
    fn log_bucket_loss(&mut self) -> Result<String> {
        let Cluster {
            hosts,
            minio,
            haproxy,
            ..
        } = &mut self.cluster;
        let identity = || -> Result<serde_json::Value> {
            let facts = std::fs::read(hosts[0].data_dir().join("store.json"))?;
            Ok(serde_json::from_slice::<serde_json::Value>(&facts)?["intake_log"].take())
        };
        let old = identity()?;
        minio.delete_bucket("primary")?;
        minio.create_bucket("primary")?;
        until("the node to notice the new log", || Ok(identity()? != old))?;
        haproxy.until_both_up()?;
        Ok(format!(
            "the nodes continued in a new bucket; {}",
            self.host_loss()?
        ))
    }

    fn bucket_loss(&mut self) -> Result<String> {
        if is_bucket(&self.cluster.brokers) {
            return self.log_bucket_loss();
        }
        let lost = self.lose(1, Store::Secondary)?;
        self.cluster.minio.delete_bucket("primary")?;
        let command = match self.wal {
            Wal::Dual => "recover",
            Wal::Disk => "restore --from secondary",
        };
        let printed = self.cluster.hosts[1].command(command)?;
        self.serve_replacement(1)?;
        self.sink.resume();
        self.cluster.minio.create_bucket("primary")?;
        for host in &self.cluster.hosts {
            host.command("backup now")?;
            host.command("backup verify --from primary")?;
        }
        let counts = printed.lines().find(|line| line.contains("applied="));
        Ok(format!("{lost}; `{command}`: {}", counts.unwrap_or("done")))
    }

    fn lose(&mut self, index: usize, store: Store) -> Result<String> {
        let Cluster { hosts, brokers, .. } = &mut self.cluster;
        let loss = lose_host(
            &mut hosts[index],
            store,
            &self.provider,
            &self.sink,
            brokers,
            self.hooks,
            || Ok(()),
        )?;
        let summary = loss.summary.clone();
        self.losses.push(loss);
        Ok(summary)
    }

    fn serve_replacement(&mut self, index: usize) -> Result<()> {
        let started = Instant::now();
        self.cluster.hosts[index].serve()?;
        if self.wal == Wal::Disk {
            let known = Instant::now() + LOST_PERIOD_LAG;
            self.lost_periods_published.push(started..known);
        }
        Ok(())
    }

    fn redis_failover(&mut self) -> Result<String> {
        let started = Instant::now();
        self.cluster.valkey.kill_primary()?;
        self.redis_killed = Some(started - PROMOTION_LAG..Instant::now());
        self.cluster.valkey.until_promoted()?;
        let promoted = started.elapsed();
        self.provider.until_settled(self.provider.next_event())?;
        Ok(format!("the replica was promoted after {promoted:.1?}"))
    }

    fn broker_outage(&mut self) -> Result<String> {
        let Some(brokers) = &mut self.cluster.brokers else {
            return Ok("skipped, because disk mode has no brokers".to_owned());
        };
        if brokers.is_bucket() {
            return self
                .cluster
                .minio
                .kill_during(|| expect_refusals(&self.provider, self.hooks));
        }
        brokers.set_paused(true)?;
        let refused = expect_refusals(&self.provider, self.hooks);
        brokers.set_paused(false)?;
        Ok(format!("two brokers paused {}", refused?))
    }

    fn finish(self) -> Result<bool> {
        self.provider.finish()?;
        for host in &self.cluster.hosts {
            host.until_drained()?;
        }
        let attempts = self.provider.attempts();
        let kills = self.losses.iter().map(|loss| loss.since_backup.end);
        let at_kill = kills.flat_map(|kill| in_flight(&attempts, &(kill - PROMOTION_LAG..kill)));
        let at_failover = self
            .redis_killed
            .iter()
            .flat_map(|period| in_flight(&attempts, period));
        let at_restore = self
            .lost_periods_published
            .iter()
            .flat_map(|period| repeated_across(&attempts, period));
        let exceptions = [
            ("node killed before it settled the claim", at_kill.collect()),
            (
                "Redis killed before it replicated the key",
                at_failover.collect(),
            ),
            ("commit stuck past its deadline", stuck(&attempts)),
            ("a lost period invalidated the key", at_restore.collect()),
        ];
        println!("fleet: responses: {:?}", self.provider.ledger().answers());
        let outcome = Outcome::new(&self.provider, &self.sink, &self.losses);
        let mut passed = outcome.report("fleet", self.wal, &exceptions);

        let mut rows = self.provider.ledger().rows();
        rows.retain(|event, _| !exceptions.iter().any(|(_, events)| events.contains(event)));
        if self.wal == Wal::Dual {
            return Ok(self.knows_keys("all events", &rows) && passed);
        }
        // A restore publishes a lost period, which invalidates the keys of all earlier events of the run.
        let last = self.lost_periods_published.last().context("no restore")?;
        let earlier = attempts.iter().filter(|attempt| attempt.sent <= last.end);
        let newest_earlier = earlier.map(|attempt| attempt.event).max().unwrap_or(0);
        let later = rows.split_off(&(newest_earlier + 1));
        passed &= self.knows_keys("events after the last restore", &later);
        Ok(self.resend_lost(outcome.missing())? && passed)
    }

    /// Whether each node knows a sample of the keys in `rows`, whichever node stored them.
    fn knows_keys(&self, what: &str, rows: &BTreeMap<u64, Sent>) -> bool {
        let mut passed = true;
        for host in &self.cluster.hosts {
            let Asked { keys, forgotten } = ask_again(host.ingest, rows);
            println!(
                "fleet: node {}: {what}: keys_forgotten={} of {keys}",
                host.id,
                forgotten.len()
            );
            for example in forgotten.iter().take(3) {
                println!("fleet:   {example}");
            }
            passed &= keys > 0 && forgotten.is_empty();
        }
        passed
    }

    /// Returns the acked events that the sink lacks, and the number of other events that it has only under
    /// another hook id than an ack had. The provider repeated these after the loss.
    fn lost(&self) -> (BTreeMap<u64, Sent>, usize) {
        let mut ids = BTreeMap::<_, BTreeSet<String>>::new();
        for hook in self.sink.delivered() {
            ids.entry(number_of(&hook.body))
                .or_default()
                .insert(hook.id);
        }
        let (mut rows, mut replaced) = (self.provider.ledger().rows(), 0);
        rows.retain(|event, row| {
            let Some(ids) = ids.get(&Some(*event)) else {
                return row.is_acked();
            };
            replaced += usize::from(row.acked_ids().any(|id| !ids.contains(id)));
            false
        });
        (rows, replaced)
    }

    /// Resends each acked event that the sink lacks. Returns whether all of them then arrive and have their
    /// keys again, and whether the oracle's count of `missing` hooks is explained.
    fn resend_lost(&self, missing: usize) -> Result<bool> {
        let (lost, replaced) = self.lost();
        let (hosts, resent) = (&self.cluster.hosts, Ledger::default());
        for ((event, row), host) in lost.iter().zip(hosts.iter().cycle()) {
            let (key, body) = (row.key.as_deref(), body(*event, row.bytes));
            resent.sending(*event, &body, key);
            until("a resent event to be acked", || {
                let answer = post(&mut None, host.ingest, key, &body).ok();
                let is_ack = answer.as_ref().is_some_and(Answer::is_ack);
                resent.ended(*event, answer);
                Ok(is_ack)
            })?;
        }
        for host in hosts {
            host.until_drained()?;
        }
        let still_missing = self.lost().0.len();
        let is_explained = missing == lost.len() + replaced;
        println!(
            "fleet: lost hooks: missing={missing} {} resent={} + delivered_with_another_id={replaced}; \
             missing_after_resend={still_missing}",
            if is_explained { "is" } else { "IS NOT" },
            lost.len(),
        );
        Ok(self.knows_keys("resent events", &resent.rows()) && is_explained && still_missing == 0)
    }
}

/// Events that the intake log did not confirm, and that stayed unacked past the reconcile deadline.
fn stuck(attempts: &[Attempt]) -> BTreeSet<u64> {
    let (mut refused, mut stuck) = (BTreeMap::new(), BTreeSet::new());
    for attempt in attempts {
        if attempt.error() == Some("intake_unavailable") {
            refused.entry(attempt.event).or_insert(attempt.sent);
        } else if attempt.is_ack()
            && let Some(since) = refused.remove(&attempt.event)
            && attempt.ended - since >= RECONCILE_DEADLINE
        {
            stuck.insert(attempt.event);
        }
    }
    stuck
}
