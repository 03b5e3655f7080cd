//! Startup steps before the first core runs: checks the host, opens the data directory and chooses the CPUs.
//!
//! Blocks, and runs on the main thread. Every error names the cause and the remedy.

use ankusa_config::{Config, Cores, Origin, cpus};
use ankusa_runtime::random;
use ankusa_runtime::text::size;
use ankusa_wal::data_dir::Home;
use ankusa_wal::disk::preflight::directory_findings;

use super::error::StartError;

/// The resources with which the cores start.
pub(crate) struct Prepared {
    /// The data directory, locked until the process exits.
    pub home: Home,
    /// The CPU of each core.
    pub cpus: Vec<usize>,
}

/// Fits the default limits to the memory and the data volume, and logs them.
pub(super) fn fit_to_host(config: &mut Config) {
    let short = Vec::from_iter(config.short_preset_bodies());
    config.fit_memory(ankusa_config::memory::limit());
    config.fit_data_volume();
    if let Some(lowered) = config.lowered_defaults() {
        tracing::info!("defaults lowered to fit the memory and the data volume: {lowered}");
    }
    if let Some(raised) = config.raised_defaults() {
        tracing::info!("defaults raised for on_intake_down: keep: {raised}");
    }
    if config.has_wal() {
        let mode = config.wal.sync.name();
        tracing::info!("the WAL is written with wal.sync: {mode}");
    }
    // Those that do not depend on the host have a note.
    for (source, text) in config
        .short_preset_bodies()
        .filter(|own| !short.contains(own))
    {
        tracing::warn!(source, "{text}");
    }
    if let Some(excess) = config.memory_excess() {
        tracing::warn!("{excess}");
    }
}

/// Checks the host and opens the data directory.
///
/// # Errors
/// Returns a message for the operator.
pub(crate) fn prepare(config: &Config) -> Result<Prepared, String> {
    check_and_open(config).map_err(|error| error.to_string())
}

fn check_and_open(config: &Config) -> Result<Prepared, StartError> {
    let allowed = cpus::allowed();
    let cpus = cpus(&config.node.cores, allowed)?;
    let shards = config.node.shards.unwrap_or(cpus.len() as u16);
    let mut home = Home::open(&config.node.data_dir, shards, random::fill)?;
    ankusa_operations::tryout::update_marker(config).map_err(StartError::TryoutMarker)?;
    if !config.has_wal() {
        refuse_stored_data(&home)?;
        return Ok(Prepared { home, cpus });
    }
    let findings = directory_findings(home.dir()).map_err(|source| StartError::Inspect {
        dir: home.dir().into(),
        source,
    })?;
    let lenient = config.wal.allow_unsafe_filesystem || config.origin == Origin::Tryout;
    let mut fatal = Vec::new();
    for finding in findings {
        if finding.fatal || !lenient {
            fatal.push(finding.message);
        } else {
            tracing::warn!("{}", finding.message);
        }
    }
    if !fatal.is_empty() {
        return Err(StartError::Preflight(fatal));
    }
    if let Some(warning) = ankusa_wal::disk::flush_error_warning(home.dir()) {
        tracing::warn!("{warning}");
    }
    let gains_shards = home.is_fresh() || usize::from(home.facts().shards) < cpus.len();
    home.grow(cpus.len() as u16)?;
    if gains_shards && let Some(note) = shards_note(config, cpus.len() as u64, home.facts().shards)
    {
        tracing::info!("{note}");
    }
    Ok(Prepared { home, cpus })
}

/// The cost of the shards that a store gets on a large host, unless the operator has chosen the cores.
fn shards_note(config: &Config, cores: u64, shards: u16) -> Option<String> {
    config.takes_many_cpus(cores).then(|| {
        format!(
            "note: node.cores is all, so the node runs {cores} cores, and the store has {shards} permanent shards. \
             Plan for {} of disk space, plus undelivered hooks. Most nodes need only two cores: a lower \
             node.cores saves memory and syncs, and before the first start also shards",
            size(config.planned_wal_bytes(shards.into()))
        )
    })
}

/// Refuses a data directory with WAL files, whose hooks a node without a WAL would never deliver.
fn refuse_stored_data(home: &Home) -> Result<(), StartError> {
    for shard in 0..home.facts().shards {
        let dir = home.shard_dir(ankusa_wal::ShardId(shard));
        let mut files =
            std::fs::read_dir(&dir).map_err(|source| StartError::ListShard { dir, source })?;
        if !files.all(|file| {
            file.and_then(|file| file.metadata())
                .is_ok_and(|file| file.len() == 0)
        }) {
            return Err(StartError::UnusedWal(home.dir().into()));
        }
    }
    Ok(())
}

/// The CPU of each core: those that this process may use, or those that the configuration lists.
fn cpus(cores: &Cores, allowed: Vec<usize>) -> Result<Vec<usize>, StartError> {
    match cores {
        Cores::All => Ok(allowed.into_iter().take(cpus::usable_count()).collect()),
        Cores::Count(count) => {
            let count = usize::from(*count);
            // Cores share CPUs if there are too few. The configuration check has already warned about that.
            let order = cpus::by_thread(&allowed).concat();
            Ok(order.into_iter().cycle().take(count).collect())
        }
        Cores::List(list) => match cpus::oddness(cores, &allowed) {
            Some(why) => Err(StartError::Cores(why)),
            None => Ok(list.iter().map(|c| usize::from(*c)).collect()),
        },
    }
}

#[cfg(test)]
mod tests {
    use ankusa_config::testing::for_test;

    use super::shards_note;

    #[test]
    fn the_shards_of_a_large_host_get_a_note_unless_they_were_chosen() {
        let all = for_test("sources: {}");
        let text = shards_note(&all, 16, 16).unwrap_or_default();
        for part in ["16 permanent shards", "48.0 GiB", "node.cores"] {
            assert!(text.contains(part), "{part} is not in: {text}");
        }
        assert_eq!(shards_note(&all, 4, 4), None);
        assert_eq!(shards_note(&for_test("node: { cores: 16 }"), 16, 16), None);
    }
}
