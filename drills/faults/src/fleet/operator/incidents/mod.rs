//! A table of incidents, judged from outside. Each row runs the real binary with the file that `init` writes for
//! GitHub, which never retries, while a provider sends ten signed hooks a second.
//!
//! `report --check --strict` must not pass while an event is missing at the handler, and must pass if the
//! incident was harmless.

mod advice;
mod aged;
mod alerts;
pub(super) mod comparison;
mod gaps;
mod harmless;
mod losses;
mod node;
mod on_call;
mod provider;
mod rejections;
mod screens;
mod site;

use anyhow::{Result, ensure};

use self::site::Site;
use super::OperatorOptions;
use crate::fleet::{Wal, in_directory};
use crate::power::host::Interrupt;

const TABLES: &[&[Row]] = &[
    harmless::ROWS,
    losses::ROWS,
    gaps::ROWS,
    advice::ROWS,
    alerts::ROWS,
    rejections::ROWS,
    screens::ROWS,
];

struct Row {
    name: &'static str,
    /// `dual` mode uses a bucket on MinIO.
    wal: Wal,
    /// Gets a site on which `init` has run, and starts it.
    play: fn(&mut Site) -> Result<()>,
}

impl Row {
    const fn disk(name: &'static str, play: fn(&mut Site) -> Result<()>) -> Row {
        Row {
            name,
            wal: Wal::Disk,
            play,
        }
    }

    const fn dual(name: &'static str, play: fn(&mut Site) -> Result<()>) -> Row {
        Row {
            name,
            wal: Wal::Dual,
            play,
        }
    }
}

/// Runs the selected rows, and returns whether each has passed.
pub(super) fn run(options: &OperatorOptions) -> Result<Vec<bool>> {
    let rows = TABLES.iter().copied().flatten();
    let names = Vec::from_iter(rows.clone().map(|row| row.name));
    let wanted = &options.incidents;
    for name in wanted {
        ensure!(
            names.contains(&name.as_str()),
            "there is no incident {name}; use one of {}",
            names.join(", ")
        );
    }
    let run = |row: &Row| {
        in_directory("operator", |dir| {
            let mut site = Site::new(options, dir, row.wal)?;
            let result = (row.play)(&mut site);
            Interrupt::check_installed()?;
            site.faults
                .extend(result.err().map(|error| format!("{error:#}")));
            println!("operator: incident {}: {}", row.name, site.summary());
            for fault in &site.faults {
                println!("operator:   {fault}");
            }
            Ok(site.faults.is_empty())
        })
    };
    rows.filter(|row| wanted.is_empty() || wanted.iter().any(|name| name == row.name))
        .map(run)
        .collect()
}
