//! The options of `report`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};

use super::measurement::Target;
use crate::args::parse_duration;
use crate::pipeline::bodies::Bodies;
use crate::pipeline::kafka::KafkaArgs;

/// The limit on all connections of a load, below the number of local ports.
pub(super) const CONNECTIONS_MAX: u16 = 20_000;
/// A hold keeps a histogram of each second in memory.
const HOLD_MAX: Duration = Duration::from_secs(4 * 3600);
/// The load generator gives up on a request after 30 seconds.
const P99_MAX: Duration = Duration::from_secs(10);

const TARGET: &str = "Target";
const SURVEY: &str = "Without a target: the highest rate of each number of cores";

/// Options of `report`.
#[derive(Args, Debug)]
pub(crate) struct ReportArgs {
    /// A new or empty directory on the disk to measure
    #[arg(long, default_value = "bench-data", value_name = "DIR")]
    pub(super) data: PathBuf,
    /// Directory for index.html and report.json [default: bench-results/report-<time>]
    #[arg(long, value_name = "DIR")]
    pub(super) out: Option<PathBuf>,
    /// What to send: `webhooks` for generated JSON of 10 KB on average, a directory with one body per file, or a size in bytes
    #[arg(long, default_value = "webhooks", value_name = "BODIES", value_parser = Bodies::parse)]
    pub(super) bodies: Bodies,
    /// Numbers of cores to try [default: up to half of the physical cores]
    #[arg(long, value_delimiter = ',', value_name = "N", value_parser = value_parser!(u16).range(1..))]
    pub(super) cores: Vec<u16>,
    /// Connections of a load at a constant rate [default: enough for that rate]
    #[arg(short, long, value_name = "N", value_parser = value_parser!(u16).range(1..=i64::from(CONNECTIONS_MAX)))]
    pub(super) connections: Option<u16>,
    /// Hold the target for 75 seconds instead of three minutes; without a target, run two short rounds
    #[arg(long)]
    pub(super) quick: bool,
    /// The `ankusa` program [default: next to this one]
    #[arg(long, value_name = "FILE")]
    pub(super) ankusa: Option<PathBuf>,
    /// The `nginx` program, which receives the deliveries
    #[arg(long, default_value = "nginx", value_name = "FILE")]
    pub(super) nginx: PathBuf,
    /// Keep the configuration, log and data of each node
    #[arg(long)]
    pub(super) keep: bool,

    /// Hooks per second that the node must acknowledge, deliver and archive
    #[arg(long, help_heading = TARGET, value_name = "PER_S", requires = "p99", value_parser = value_parser!(u32).range(1..=5_000_000))]
    #[arg(conflicts_with_all = ["only_cores", "rates", "rounds", "duration", "warmup", "connections_per_core"])]
    rate: Option<u32>,
    /// The time within which 99 % of the hooks must be acknowledged, such as 10ms
    #[arg(long, help_heading = TARGET, value_name = "TIME", requires = "rate", value_parser = parse_p99)]
    p99: Option<Duration>,
    /// How long the rate must be held [default: 3m, or up to 15m if a segment change needs that long]
    #[arg(long, help_heading = TARGET, value_name = "TIME", requires = "rate", value_parser = parse_hold)]
    pub(super) hold: Option<Duration>,

    /// Measure the highest rates, which is the default without --rate
    #[arg(long, help_heading = SURVEY)]
    only_cores: bool,
    /// Hooks per second at which latency is measured [default: half of the highest rate]
    #[arg(long, help_heading = SURVEY, value_delimiter = ',', value_name = "PER_S", value_parser = value_parser!(u32).range(1..))]
    pub(super) rates: Vec<u32>,
    /// Rounds of each measurement
    #[arg(long, help_heading = SURVEY, default_value_t = 5, default_value_if("quick", "true", "2"), value_name = "N", value_parser = value_parser!(u32).range(1..=1000))]
    pub(super) rounds: u32,
    /// The length of a round
    #[arg(long, help_heading = SURVEY, default_value = "5s", default_value_if("quick", "true", "1500ms"), value_name = "TIME", value_parser = parse_duration)]
    pub(super) duration: Duration,
    /// Time before each measurement, not recorded
    #[arg(long, help_heading = SURVEY, default_value = "1s", default_value_if("quick", "true", "300ms"), value_name = "TIME", value_parser = parse_duration)]
    pub(super) warmup: Duration,
    /// Connections per core at full load; each waits for its response
    #[arg(long, help_heading = SURVEY, default_value_t = 4096, value_name = "N", value_parser = value_parser!(u16).range(1..))]
    pub(super) connections_per_core: u16,

    #[command(flatten)]
    pub(super) kafka: KafkaArgs,
}

impl ReportArgs {
    pub(super) fn target(&self) -> Option<Target> {
        let (rate, p99) = self.rate.zip(self.p99)?;
        Some(Target { rate, p99 })
    }
}

/// A bare number would be seconds, and `--p99 10` would then pass on almost any host.
fn parse_p99(text: &str) -> Result<Duration, String> {
    if text.parse::<f64>().is_ok() {
        return Err(format!("give a unit, as in {text}ms"));
    }
    match parse_duration(text)? {
        time if !time.is_zero() && time <= P99_MAX => Ok(time),
        _ => Err(format!("expected more than 0 and at most {P99_MAX:?}")),
    }
}

fn parse_hold(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        time if (Duration::from_secs(5)..=HOLD_MAX).contains(&time) => Ok(time),
        _ => Err("expected 5s to 4h".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: ReportArgs,
    }

    fn target(options: &str) -> Result<Option<Target>, String> {
        let line = Line::try_parse_from(format!("report --bodies 1024 {options}").split(' '));
        line.map(|line| line.args.target())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn a_target_needs_a_rate_and_a_time_with_a_unit() {
        let p99 = Duration::from_millis(10);
        assert_eq!(
            target("--quick --rate 20000 --p99 10ms"),
            Ok(Some(Target { rate: 20_000, p99 }))
        );
        assert_eq!(
            target("--only-cores --cores 4,8 --rates 200 --connections 8"),
            Ok(None)
        );
        for (options, cause) in [
            ("--rate 20000", "--p99"),
            ("--p99 10ms", "--rate"),
            ("--rate 20000 --p99 10", "as in 10ms"),
            ("--rate 20000 --p99 0ms", "more than 0"),
            ("--rate 20000 --p99 10ms --duration 1m", "--duration"),
        ] {
            assert!(
                target(options).is_err_and(|error| error.contains(cause)),
                "{options}"
            );
        }
    }
}
