//! Why `host-loss` fails, apart from the errors of the programs that it runs.

use std::path::PathBuf;

use crate::load::Outcome;

#[derive(Debug, thiserror::Error)]
pub(super) enum HostLossError {
    #[error("the cases `kafka` and `rescue` need --kafka; without brokers, use --cases bucket")]
    NoBrokers,
    #[error("the baseline {program} does not exist")]
    NoBaseline { program: PathBuf },
    #[error("the node has taken another backup, so the newest is younger than --backup-age")]
    NewerBackup,
    #[error("no hook was acknowledged after the backup began: {outcomes:?}")]
    NoTraffic { outcomes: Vec<(Outcome, u64)> },
    #[error("{deliveries} deliveries were malformed or altered")]
    Altered { deliveries: u64 },
    #[error("{trial}: {hooks} acknowledged hooks are missing")]
    Missing { trial: String, hooks: usize },
}
