//! The `dev` command: the benchmarks for contributors.

use clap::Subcommand;

#[derive(Subcommand)]
pub(super) enum DevCommand {
    /// Measure verification, dedupe, commit and delivery together, compared with nginx
    Pipeline(crate::pipeline::PipelineArgs),
    /// Lose a host in dual mode; measure missing and repeated hooks, and the time of the recovery
    HostLoss(crate::pipeline::host_loss::HostLossArgs),
    /// Measure acked hooks per second, compared with the HTTP server alone
    Ingest(crate::ingest::IngestArgs),
    /// Compare dual mode with disk mode and with Kafka's producer benchmark
    Intake(crate::intake::IntakeArgs),
    /// Compare the latency of a single request with the device's sync time
    Lone(crate::lone::LoneArgs),
    /// Compare concurrency limits on a consumer with a fixed number of workers
    Concurrency(crate::concurrency::ConcurrencyArgs),
    /// Compare the WAL of one shard with raw device writes
    Wal(crate::wal::WalArgs),
    /// Compare the storage engine with the raw device, RocksDB and fjall
    Engines(crate::engines::EnginesArgs),
    /// Measure resident memory per undelivered hook and per dedupe key
    Memory(crate::memory::MemoryArgs),
    /// Compare durable writes with Redis, PostgreSQL and NATS JetStream
    Peers(crate::peers::PeersArgs),
    /// Run wal, ingest, lone and intake; exit 1 when a result misses its threshold
    Gate(crate::gate::GateArgs),
}

pub(super) fn run(command: DevCommand) -> anyhow::Result<()> {
    match command {
        DevCommand::Pipeline(args) => crate::pipeline::run(&args),
        DevCommand::HostLoss(args) => crate::pipeline::host_loss::run(&args),
        DevCommand::Ingest(args) => crate::ingest::run(&args),
        DevCommand::Intake(args) => crate::intake::run(&args),
        DevCommand::Lone(args) => crate::lone::run(&args),
        DevCommand::Concurrency(args) => crate::concurrency::run(&args),
        DevCommand::Wal(args) => crate::wal::run(&args),
        DevCommand::Engines(args) => crate::engines::run(&args),
        DevCommand::Memory(args) => crate::memory::run(&args),
        DevCommand::Peers(args) => crate::peers::run(&args),
        DevCommand::Gate(args) => crate::gate::run(&args),
    }
}
