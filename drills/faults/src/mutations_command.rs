//! `ankusa-drills mutations`: enables each deliberate bug and prints whether it is detected.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

/// Arguments of `mutations`.
#[derive(Args)]
pub(crate) struct MutationsArgs {
    /// Also run the controls of the live drills, which need root
    #[arg(long, requires = "binary")]
    live: bool,
    /// Run only the control of the `broker` drill (`drills/kafka up separate` first)
    #[arg(long, requires = "binary", conflicts_with = "live")]
    broker: bool,
    /// The ankusa binary, built with the feature mutations
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Path of `drills/kafka`
    #[arg(long, default_value = "drills/kafka")]
    kafka: PathBuf,
    /// Skip mutations that only a test detects; those need cargo and the source tree
    #[arg(long)]
    without_tests: bool,
    /// Maximum seeds per mutation [default: a number known to detect it]
    #[arg(long)]
    seeds: Option<u64>,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Run only this mutation
    #[arg(long)]
    only: Option<String>,
}

/// The commands of the live drills whose controls `--live` runs.
#[cfg(feature = "mutations")]
const LIVE: [&[&str]; 6] = [
    &["kill"],
    &["kill", "--dual"],
    &["power-fuse", "--fs", "ext4"],
    &["disk", "--fs", "ext4"],
    &["power-shutdown", "--fs", "ext4"],
    &["power-dm", "--fs", "ext4"],
];

/// Tries each mutation and returns whether all were detected. `drill` runs a drill from its arguments.
#[cfg(feature = "mutations")]
pub(crate) fn run(args: &MutationsArgs, drill: fn(&[&str]) -> Result<bool>) -> Result<bool> {
    use ankusa_drills::dual::broker::{self, BrokerPlan};
    use anyhow::Context;

    if let (true, Some(binary)) = (args.broker, &args.binary) {
        return broker::control(&BrokerPlan::new(binary, &args.kafka));
    }
    let mut all_caught = in_process(args)?;
    if let (true, Some(binary)) = (args.live, &args.binary) {
        let binary = binary.to_str().context("a path")?;
        for words in LIVE {
            println!("== {} --only-controls", words.join(" "));
            let more = ["--only-controls", "--binary", binary];
            // A control that cannot run counts as missed. The remaining controls still run.
            all_caught &= drill(&[words, &more].concat()).unwrap_or_else(|error| {
                println!("control of {}: MISSED: {error:#}", words.join(" "));
                false
            });
        }
    }
    let word = if all_caught {
        "each was caught"
    } else {
        "MISSED"
    };
    println!("mutations: {word}");
    Ok(all_caught)
}

#[cfg(feature = "mutations")]
fn in_process(args: &MutationsArgs) -> Result<bool> {
    use ankusa_drills::mutations::trial::{Noticed, try_out};
    use ankusa_drills::mutations::{Mutation, NoticedBy, noticed_by};
    use ankusa_drills::sim::enumerate::every_flush;

    std::panic::set_hook(Box::new(|_| {}));
    let mut all_caught = true;
    let mut tell = |name: &str, breaks: &str, by: &str, noticed: &Noticed| {
        let word = if noticed.is_caught {
            "caught"
        } else {
            "MISSED"
        };
        println!(
            "control {name:30} {breaks:50} {word} by {by}: {}",
            noticed.how
        );
        all_caught &= noticed.is_caught;
    };
    let mut tried = 0;
    for &mutation in Mutation::ALL {
        let is_test = matches!(noticed_by(mutation), NoticedBy::Test(_));
        let is_other = args
            .only
            .as_ref()
            .is_some_and(|only| only != mutation.name());
        if is_other || is_test && args.without_tests {
            continue;
        }
        tried += 1;
        let noticed = try_out(mutation, args.from, args.seeds)?;
        tell(
            mutation.name(),
            mutation.breaks(),
            noticed_by(mutation).name(),
            &noticed,
        );
    }
    anyhow::ensure!(tried > 0, "there is no such mutation");
    if args.only.is_none() {
        ankusa_wal::mutations::set(Some(Mutation::AckBeforeSync));
        let broken = every_flush(args.from, 0).broken.len();
        ankusa_wal::mutations::set(None);
        let noticed = Noticed {
            is_caught: broken > 0,
            how: format!("{broken} cases"),
        };
        tell(
            Mutation::AckBeforeSync.name(),
            "",
            "a cut at every flush",
            &noticed,
        );
    }
    Ok(all_caught)
}

/// Always fails, because this build has no mutations.
#[cfg(not(feature = "mutations"))]
pub(crate) fn run(args: &MutationsArgs, _: fn(&[&str]) -> Result<bool>) -> Result<bool> {
    let _ = (args.live, args.broker, &args.binary, &args.kafka);
    let _ = (args.without_tests, args.seeds, args.from, &args.only);
    anyhow::bail!("this build has no mutations; build with --features mutations")
}
