//! The `host-loss` drill: one node is lost under load and replaced with `ankusa serve` alone.

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Instant;

use ankusa_harness::azurite::{self, Azurite};
use anyhow::{Context, Result, bail};
use serde_json::json;

use super::brokers::{LogOptions, expect_refusals, is_bucket};
use super::host::{Host, Store};
use super::provider::Provider;
use super::replace::lose_host;
use super::servers::minio::Minio;
use super::verdict::Outcome;
use super::{Wal, in_directory};
use crate::again::ask_again;
use crate::sink::Sink;

/// Options of the `host-loss` drill.
#[derive(Clone, Debug, clap::Args)]
pub struct HostLossOptions {
    /// The ankusa binary
    #[arg(long)]
    binary: PathBuf,
    #[command(flatten)]
    log: LogOptions,
    /// Keep backup.store in Azurite, with the script that drills/servers/azurite/install has installed
    #[arg(long, value_name = "SCRIPT", num_args = 0..=1, default_missing_value = "target/azurite/server.js")]
    azurite: Option<PathBuf>,
    /// New hooks per second
    #[arg(long, default_value = "1000")]
    rate: NonZeroU32,
    /// Hooks to ack in each phase
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(50..))]
    hooks: u32,
    /// Cores of the first host and of each replacement
    #[arg(long, default_value = "1,2,1", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..))]
    cores: Vec<u64>,
}

/// Runs the drill and returns whether it passed.
pub fn run(options: &HostLossOptions) -> Result<bool> {
    in_directory("host-loss", |dir| run_in(options, dir))
}

fn run_in(options: &HostLossOptions, dir: &Path) -> Result<bool> {
    let [first_cores, _, ..] = options.cores[..] else {
        bail!("--cores needs at least two counts, such as 16,4,16");
    };
    let (wal, hooks, sink) = (options.log.wal, options.hooks as usize, Sink::start()?);
    let mut host = Host::new(&options.binary, dir, "a", sink.address())?;
    let mut brokers = options.log.start(dir)?;
    host.set_wal(wal);
    host.set_cores(first_cores);
    // Unlike in the other drills, a replacement waits for the lost host as it does by default.
    if let Some(backup) = host.config["backup"].as_object_mut() {
        backup.remove("wait_for_owner");
    }
    if let Some(brokers) = &brokers {
        brokers.configure(&mut host);
    }
    let azurite = options.azurite.as_deref().map(Azurite::start).transpose()?;
    if let Some(server) = &azurite {
        host.config["backup"]["store"] = json!({ "type": "azure", "url": azurite::URL });
        host.variables = server.variables();
    }
    let mut minio = (is_bucket(&brokers) && azurite.is_none())
        .then(|| Minio::start(dir))
        .transpose()?;
    if let Some(minio) = &minio {
        minio.configure(&mut host);
    }
    host.serve()?;
    let provider = Provider::endless(host.ingest, options.rate);
    let rate = provider.until_acked(hooks)?;
    println!(
        "host-loss: {rate:.0} hooks/s achieved, {} requested",
        options.rate
    );

    // The second loss restores a backup that the first replacement took.
    let mut losses = Vec::new();
    for &cores in &options.cores[1..] {
        let loss = lose_host(
            &mut host,
            Store::Primary,
            &provider,
            &sink,
            &mut brokers,
            hooks,
            // The hooks that MinIO confirmed just before its end are in no backup.
            || {
                if let Some(minio) = &mut minio {
                    println!(
                        "host-loss: {}",
                        minio.kill_during(|| expect_refusals(&provider, hooks / 10))?
                    );
                    provider.until_acked(hooks / 10)?;
                }
                Ok(())
            },
        )?;
        println!("host-loss: {}", loss.summary);
        losses.push(loss);
        let started = Instant::now();
        host.set_cores(cores);
        host.serve()?;
        let took = started.elapsed();
        let backup = host
            .backup_now(Store::Primary)
            .context("the replacement cannot take a backup")?;
        println!(
            "host-loss: the replacement (cores={cores}) was ready in {took:.1?} and took backup {}",
            backup.number
        );
    }
    sink.resume();
    provider.finish()?;
    host.until_drained()?;

    let outcome = Outcome::new(&provider, &sink, &losses);
    println!("host-loss: responses: {:?}", provider.ledger().answers());
    let mut passed = outcome.report("host-loss", wal, &[]);
    if wal == Wal::Dual {
        let asked = ask_again(host.ingest, &provider.ledger().rows());
        println!(
            "host-loss: keys_forgotten={} of {}",
            asked.forgotten.len(),
            asked.keys
        );
        passed &= asked.forgotten.is_empty();
    }
    host.stop()?;
    Ok(passed)
}
