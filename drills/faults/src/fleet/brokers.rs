//! The intake log of a drill: three brokers, or the backup store.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Result, ensure};

use super::host::Host;
use super::provider::{Attempt, Provider};
use super::servers::kafka::Kafka;
use super::servers::nats::Nats;
use super::{Wal, until};

/// What the drills do to an intake log.
pub(super) trait Brokers {
    /// Points a host's configuration at this log.
    fn configure(&self, host: &mut Host);

    /// Deletes the records up to and including `offset`, as retention does.
    fn trim(&mut self, partition: u64, offset: u64) -> Result<()>;

    /// Deletes every record.
    fn trim_all(&mut self) -> Result<()>;

    /// Pauses two of the three brokers with SIGSTOP, or resumes them.
    fn set_paused(&mut self, is_paused: bool) -> Result<()>;

    /// The name, process id and address of each broker.
    fn processes(&self) -> Vec<String>;

    /// Whether the log is in the primary backup store, and fails with it.
    fn is_bucket(&self) -> bool {
        false
    }
}

/// The nodes trim this log themselves. With one kept backup, they trim as far as possible.
struct Bucket;

impl Brokers for Bucket {
    fn configure(&self, host: &mut Host) {
        host.config["intake"]["type"] = "bucket".into();
        host.config["backup"]["keep"] = 1.into();
    }

    fn trim(&mut self, _: u64, _: u64) -> Result<()> {
        Ok(())
    }

    fn trim_all(&mut self) -> Result<()> {
        Ok(())
    }

    fn set_paused(&mut self, _: bool) -> Result<()> {
        anyhow::bail!("a log in a bucket has no brokers to pause")
    }

    fn processes(&self) -> Vec<String> {
        Vec::new()
    }

    fn is_bucket(&self) -> bool {
        true
    }
}

pub(super) fn is_bucket(log: &Option<Box<dyn Brokers>>) -> bool {
    log.as_ref().is_some_and(|log| log.is_bucket())
}

/// Checks that the next `hooks` requests are refused, while the log is down.
pub(super) fn expect_refusals(provider: &Provider, hooks: usize) -> Result<String> {
    let (started, first) = (Instant::now(), provider.next_event());
    // Earlier events may have been confirmed before the outage, so their retries may be acked.
    let mut attempts = Vec::new();
    until("responses during the outage", || {
        attempts = provider.attempts_since(started);
        attempts.retain(|attempt| attempt.event >= first);
        Ok(attempts.len() >= hooks)
    })?;
    let acks = attempts.iter().filter(|attempt| attempt.is_ack()).count();
    ensure!(
        acks == 0,
        "{acks} hooks were acked while the intake log was down"
    );
    for Attempt { answer, .. } in &attempts {
        let is_refusal = answer
            .as_ref()
            .is_some_and(|a| a.status == 409 || a.status == 503 && a.retry_after.is_some());
        ensure!(
            is_refusal,
            "expected 409, or 503 with Retry-After, but got {answer:?}"
        );
    }
    Ok(format!(
        "for {:.1?}, refused={} accepted=0",
        started.elapsed(),
        attempts.len()
    ))
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Intake {
    Kafka,
    Jetstream,
    Bucket,
}

/// Options that select the durability mode and the intake log.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct LogOptions {
    /// The node's wal.type. With `disk`, a drill passes only if it shows the loss of that mode
    #[arg(long, value_enum, default_value = "dual")]
    pub(super) wal: Wal,
    /// The node's intake.type
    #[arg(long, value_enum, default_value = "kafka")]
    intake: Intake,
    /// The script that manages the Kafka brokers. Brokers that are already up are reused
    #[arg(long, default_value = "drills/kafka", value_name = "SCRIPT")]
    kafka: PathBuf,
}

impl LogOptions {
    /// Starts the log. `disk` mode has none.
    pub(super) fn start(&self, dir: &Path) -> Result<Option<Box<dyn Brokers>>> {
        Ok(match (self.wal, self.intake) {
            (Wal::Disk, _) => None,
            (Wal::Dual, Intake::Bucket) => Some(Box::new(Bucket)),
            (Wal::Dual, Intake::Kafka) => Some(Box::new(Kafka::start(&self.kafka)?)),
            (Wal::Dual, Intake::Jetstream) => Some(Box::new(Nats::start(dir)?)),
        })
    }
}
