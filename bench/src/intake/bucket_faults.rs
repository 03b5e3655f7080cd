//! `bucket-faults`: what short faults of the bucket cost a provider that does not retry.
//!
//! Each case starts a node with the file of `init --dual` and one added source, on MinIO behind a proxy.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ankusa_harness::store_proxy::{Action, StoreProxy};
use ankusa_harness::{http, node, poll};
use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use crate::args::{NodeArgs, fresh_dir};
use crate::child::Child;
use crate::hostfacts;
use crate::peers::minio::{self, LOGIN};
use crate::peers::server::free_address;
use crate::report::{Figure, Report, default_out};

const HOOK_INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long hooks are sent after a fault has ended. A longer outage shows as this long.
const OBSERVED: Duration = Duration::from_secs(6);
const STARTS: usize = 5;

/// Options of `bucket-faults`.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct FaultArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Directory for report.json [default: bench-results/<bench>-<time>]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// The MinIO server
    #[arg(long, default_value = "target/servers/bin/minio", value_name = "FILE")]
    minio: PathBuf,
    /// Directory for MinIO's data
    #[arg(long, default_value = "/dev/shm", value_name = "DIR")]
    log_dir: PathBuf,
    /// Delete markers below the floor of the log
    #[arg(long, default_value_t = 216_000, value_name = "N")]
    markers: u64,
}

#[derive(Clone, Copy)]
enum Fault {
    Stall { seconds: u64 },
    LargeHookOnSlowLink,
    Unanswered { seconds: u64 },
    DeadConnections,
    TwoLostWrites,
}

/// The name, the fault and the size of a hook.
const CASES: [(&str, Fault, usize); 7] = [
    ("a stall of 3 s", Fault::Stall { seconds: 3 }, 1_000),
    (
        "a 7 MB hook at 20 Mbit/s",
        Fault::LargeHookOnSlowLink,
        1_000,
    ),
    (
        "6 s unanswered, 70 KB",
        Fault::Unanswered { seconds: 6 },
        70_000,
    ),
    (
        "6 s unanswered, 1 KB",
        Fault::Unanswered { seconds: 6 },
        1_000,
    ),
    (
        "15 s unanswered, 1 KB",
        Fault::Unanswered { seconds: 15 },
        1_000,
    ),
    ("dead connections", Fault::DeadConnections, 1_000),
    ("two lost writes", Fault::TwoLostWrites, 1_000),
];

impl Fault {
    /// Returns the time at which the fault ends.
    fn inject(self, proxy: &StoreProxy) -> Instant {
        let now = Instant::now();
        let end = match self {
            Fault::Stall { seconds } | Fault::Unanswered { seconds } => {
                now + Duration::from_secs(seconds)
            }
            _ => now,
        };
        if let Fault::LargeHookOnSlowLink = self {
            proxy.limit_uploads(20_000_000 / 8);
        }
        let mut losses = 0..2;
        proxy.set_rule(move |request, opened| {
            let is_log_write =
                request.head.starts_with("PUT") && request.head.contains("/records/");
            match self {
                Fault::Stall { .. } => Action::HoldUntil(end),
                Fault::Unanswered { .. } if Instant::now() < end => Action::Lose,
                Fault::DeadConnections if opened < now => Action::Lose,
                Fault::TwoLostWrites if is_log_write && losses.next().is_some() => Action::Lose,
                _ => Action::Forward,
            }
        });
        end
    }
}

struct Site {
    program: PathBuf,
    dir: PathBuf,
    ingest: SocketAddr,
    proxy: StoreProxy,
}

impl Site {
    fn init(args: &FaultArgs, store: SocketAddr, name: &str) -> Result<Site> {
        let site = Site {
            program: args.node.program()?.canonicalize()?,
            dir: fresh_dir(&args.node.data.join(name))?,
            ingest: free_address()?,
            proxy: StoreProxy::start(store)?,
        };
        let line = format!(
            "init --provider stripe --node-id n --dual s3://bench/{name} --endpoint http://{}",
            site.proxy.address
        );
        let mut init = Command::new(&site.program);
        ensure!(
            init.args(line.split(' '))
                .current_dir(&site.dir)
                .stdout(Stdio::null())
                .status()?
                .success(),
            "init failed"
        );
        let file = site.dir.join(node::CONFIG_FILE);
        let source = "\nsources:\n  app: { verify: none, sinks: [{ type: log, paused: true }] }";
        fs::write(
            &file,
            fs::read_to_string(&file)?.replace("\nsources:", source),
        )?;
        Ok(site)
    }

    fn serve(&self) -> Result<Child> {
        let admin = free_address()?;
        let mut command = node::serve(&self.program, &self.dir, &self.dir.join("node.log"))?;
        command
            .current_dir(&self.dir)
            .envs(
                [
                    "AWS_ACCESS_KEY_ID",
                    "AWS_SECRET_ACCESS_KEY",
                    "STRIPE_SECRET",
                ]
                .map(|name| (name, LOGIN)),
            )
            .env("ANKUSA_HTTP_PORT", self.ingest.port().to_string())
            .env("ANKUSA_ADMIN_PORT", admin.port().to_string());
        let child = Child::start(command, "ankusa", None)?;
        poll(TIMEOUT, || {
            http::get(admin, "/ready")
                .ok()
                .filter(|(status, _)| *status == 200)
        })
        .context("the node is not ready")?;
        Ok(child)
    }

    /// For each refused hook, the seconds from the end of the fault to its response.
    fn refusals(&self, fault: Fault, bytes: usize) -> Result<Vec<f64>> {
        let _node = self.serve()?;
        let post = |bytes| {
            matches!(
                http::request(
                    self.ingest,
                    "POST",
                    "/webhooks/app",
                    &"x".repeat(bytes),
                    TIMEOUT
                ),
                Ok((201, _))
            )
        };
        ensure!(post(bytes), "a hook was refused before the fault");
        let mut next = Instant::now();
        let end = fault.inject(&self.proxy);
        let mut large = matches!(fault, Fault::LargeHookOnSlowLink).then_some(7_000_000);
        let (refused, times) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            while next < end + OBSERVED {
                let bytes = large.take().unwrap_or(bytes);
                let refused = &refused;
                scope.spawn(move || {
                    post(bytes) || refused.send(end.elapsed().as_secs_f64()).is_ok()
                });
                next += HOOK_INTERVAL;
                std::thread::sleep(next.saturating_duration_since(Instant::now()));
            }
        });
        Ok(times.try_iter().collect())
    }

    fn start_seconds(&self) -> Result<f64> {
        let began = Instant::now();
        self.serve().map(|_node| began.elapsed().as_secs_f64())
    }
}

/// Makes the log of the site `trimmed` look as if `count` objects had been trimmed. One object is deleted
/// through MinIO, and its metadata file is linked under the other names.
fn add_delete_markers(store: SocketAddr, data: &Path, count: u64) -> Result<()> {
    let log = format!("http://{store}/bench/trimmed/backups/intake%3Dlog/n");
    let first = format!("{log}/records/{:020}", 0);
    for url in [&first, &format!("{log}/state/floor-{count:020}")] {
        minio::put(&[
            "-H",
            "content-type: text/plain",
            "--data-binary",
            "aligned\n",
            url,
        ])?;
    }
    minio::put(&["-X", "DELETE", &first])?;
    let object = |position: u64| {
        data.join(format!(
            "bench/trimmed/backups/intake=log/n/records/{position:020}"
        ))
    };
    for position in 1..count {
        fs::create_dir(object(position))?;
        let from = object(position - 1).join("xl.meta");
        let to = object(position).join("xl.meta");
        // Some file systems limit the links to one file.
        fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop))?;
    }
    Ok(())
}

fn measure(args: &FaultArgs, dir: &Path, report: &mut Report) -> Result<()> {
    let store = free_address()?;
    let _minio = minio::start(&args.minio, dir, store, 0)?;
    // Object Lock implies versioning.
    minio::put(&[
        "-H",
        "x-amz-bucket-object-lock-enabled: true",
        &format!("http://{store}/bench"),
    ])?;
    for (number, (name, fault, bytes)) in CASES.into_iter().enumerate() {
        let refusals =
            Site::init(args, store, &format!("case-{number}"))?.refusals(fault, bytes)?;
        let refused = Figure::new(
            format!("{name}: refused"),
            "hooks",
            &[refusals.len() as f64],
        );
        if matches!(fault, Fault::Stall { .. } | Fault::LargeHookOnSlowLink) {
            report.at_most(refused, 0.0);
        } else {
            report.figure(refused);
            let last = refusals.into_iter().fold(0.0, f64::max);
            report.at_most(
                Figure::new(format!("{name}: 503 after its end"), "s", &[last]),
                5.0,
            );
        }
    }
    add_delete_markers(store, &dir.join("data"), args.markers)?;
    let fresh = Site::init(args, store, "fresh")?;
    let trimmed = Site::init(args, store, "trimmed")?;
    let mut times = Vec::new();
    let mut ratios = Vec::new();
    for _ in 0..STARTS {
        let time = trimmed.start_seconds()?;
        times.push(time);
        ratios.push(time / fresh.start_seconds()?);
    }
    let name = format!("start with {} delete markers", args.markers);
    report.add(name.clone(), "s", &times);
    report.at_most(
        Figure::new(format!("{name}, over a start with none"), "", &ratios),
        2.0,
    );
    Ok(())
}

/// Runs the command.
pub(crate) fn run(args: &FaultArgs) -> Result<()> {
    args.node.fresh_dir()?;
    let dir = fresh_dir(&args.log_dir.join("ankusa-bench-bucket-faults"))?;
    let settings =
        json!({ "store": "MinIO on this host, not a cloud bucket", "markers": args.markers });
    let mut report = Report::new(
        "bucket-faults",
        hostfacts::gather(Some(&args.node.data)),
        settings,
    );
    let ended = measure(args, &dir, &mut report);
    args.node.clean();
    fs::remove_dir_all(dir)?;
    report.finish_goals();
    report.finish(
        &args
            .out
            .clone()
            .unwrap_or_else(|| default_out("bucket-faults")),
    )?;
    ended
}
