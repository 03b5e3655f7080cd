//! The three brokers behind the intake log.

use std::path::PathBuf;

use anyhow::Result;

use super::Wal;
use super::host::Host;
use super::kafka::Kafka;

/// What the drills do to an intake log.
pub(super) trait Brokers {
    /// Points a host's configuration at this log.
    fn configure(&self, host: &mut Host);

    /// Deletes the records up to and including `offset`, as retention does.
    fn trim(&self, partition: u64, offset: u64) -> Result<()>;
}

/// Options that select the durability mode and the intake log.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct LogOptions {
    /// The node's wal.type. With `disk`, a drill passes only if it shows the loss of that mode
    #[arg(long, value_enum, default_value = "dual")]
    pub(super) wal: Wal,
    /// The script that manages the Kafka brokers. Brokers that are already up are reused
    #[arg(long, default_value = "drills/kafka", value_name = "SCRIPT")]
    kafka: PathBuf,
}

impl LogOptions {
    /// Starts the log. `disk` mode has none.
    pub(super) fn start(&self) -> Result<Option<Box<dyn Brokers>>> {
        Ok(match self.wal {
            Wal::Disk => None,
            Wal::Dual => Some(Box::new(Kafka::start(&self.kafka)?)),
        })
    }
}
