//! The drills of the report, each with its command and a description for new readers.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use super::AllPlan;
use crate::mutations::{Mutation, NoticedBy, noticed_by};

/// The fleet simulation is a test of the engine.
const FLEET_SIMULATION: [&str; 11] = [
    "drills/cargo",
    "--engine",
    "test",
    "--quiet",
    "--profile",
    "optimized",
    "--no-default-features",
    "--lib",
    "the_fleet_keeps",
    "--",
    "--nocapture",
];

/// One drill of the report.
pub struct Part {
    /// The drill's name in the report.
    pub name: &'static str,
    /// A description of the injected faults.
    pub what: &'static str,
    /// The program that runs the drill.
    pub program: Program,
    /// The command-line arguments.
    pub command: Vec<String>,
    /// Why the drill is skipped, if that is known in advance.
    pub lacks: Option<String>,
    /// Which part of the drill is skipped, and why.
    pub omits: Option<String>,
}

/// The program that runs a drill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// `ankusa-drills`.
    Drills,
    /// The first word of the command.
    Other,
}

impl Part {
    /// The command as a user would type it.
    pub fn command_line(&self) -> String {
        match self.program {
            Program::Drills => format!("ankusa-drills {}", self.command.join(" ")),
            Program::Other => self.command.join(" "),
        }
    }
}

/// All drills, in order.
pub fn parts(plan: &AllPlan) -> Result<Vec<Part>> {
    let binary = plan.binary.canonicalize()?.display().to_string();
    let seed = plan.seed.to_string();
    let scaled = |n: u32| match plan.quick {
        true => n.div_ceil(10).to_string(),
        false => (n * plan.scale).to_string(),
    };
    let part = |name, what, words: &[&str]| Part {
        name,
        what,
        program: Program::Drills,
        command: words.iter().map(|word| (*word).to_owned()).collect(),
        lacks: None,
        omits: None,
    };
    let live =
        |name, what, words: &[&str]| part(name, what, &[words, &["--binary", &binary]].concat());
    // Drills that create their own file systems.
    let on_disks = |name: &'static str, what, words: &[&str]| {
        let install: &[&str] = if plan.install { &["--install"] } else { &[] };
        let fs: &[&str] = if plan.quick { &["--fs", "ext4"] } else { &[] };
        let dual: &[&str] = if name.ends_with("-dual") {
            &["--dual"]
        } else {
            &[]
        };
        let command = name.trim_end_matches("-dual");
        live(name, what, &[&[command], words, dual, install, fs].concat())
    };
    let (kills, cuts, cycles) = (scaled(20), scaled(20), scaled(10));
    let (history, seeds) = (scaled(60), scaled(2000));
    let (dual_kills, dual_seeds) = (scaled(12), scaled(1000));
    let seeded = ["--seed", seed.as_str()];
    let fleet = |name, what, words: &[&str]| {
        let short: &[&str] = if plan.quick { &["--short"] } else { &[] };
        live(name, what, &[&["fleet"], words, short].concat())
    };
    let mut all = vec![
        live(
            "cores",
            "Sends the same event concurrently to every core; it must be stored once. The node \
             is then stopped or killed, restarted with fewer and with more cores, and must still \
             deduplicate every event.",
            &["cores"],
        ),
        live(
            "kill",
            "Kills the process (SIGKILL) under load: at random moments, at failpoints inside a \
             write, and twice in a row during startup.",
            &[&["kill", "--kills", &kills], seeded.as_slice()].concat(),
        ),
        live(
            "kill-dual",
            "In `dual` mode, every webhook is also written to a replicated log before it is \
             acknowledged. The process is killed under load and during startup, backup, restore \
             and recovery. Every few kills the data directory is deleted and rebuilt from a \
             backup and the log, or from the log alone.",
            &[
                &["kill", "--dual", "--kills", &dual_kills, "--acked", "400"],
                seeded.as_slice(),
            ]
            .concat(),
        ),
        live(
            "broker",
            "Kills, pauses and moves three real Kafka brokers, and reconfigures, empties and \
             recreates the topic. No webhook may be acknowledged while the brokers cannot \
             confirm it.",
            &["broker"],
        ),
        live(
            "broker-secure",
            "Uses the same brokers with TLS, a client certificate, a password and minimal ACLs. \
             Each credential is revoked or expires under load, and the topic loses its records.",
            &["broker", "--secure"],
        ),
        live(
            "operator",
            "An operator loses the disk, starts empty, restores old backups, rolls back to snapshots, \
             changes cores and modes, and trims the log, in random order.",
            &["operator", "--seeds", &scaled(20), "--seed", &seed],
        ),
        live(
            "host-loss",
            "A host with a backlog is lost under load, and the Kafka topic is trimmed up to its last \
             backup. A replacement with another core count starts on an empty disk.",
            &["host-loss", "--hooks", &scaled(2000)],
        ),
        live(
            "host-loss-disk",
            "The same in `disk` mode, which must lose only the hooks since the last backup.",
            &["host-loss", "--wal", "disk", "--hooks", &scaled(2000)],
        ),
        fleet(
            "fleet",
            "Two nodes behind a load balancer go through a rolling restart, a host loss, the loss of \
             the primary bucket, a Redis failover and a Kafka outage.",
            &[],
        ),
        fleet(
            "fleet-jetstream",
            "The same on NATS JetStream.",
            &["--intake", "jetstream"],
        ),
        fleet(
            "fleet-disk",
            "The same in `disk` mode, which must lose only the hooks since the last backup.",
            &["--wal", "disk"],
        ),
        on_disks(
            "power-fuse",
            "Cuts the power under load on an emulated disk that loses, tears or reorders \
             unflushed sectors. The disk then fails writes and flushes, or falsely reports \
             success. Finally, a sequence of writes is recorded and the power is cut at each of \
             its flushes.",
            &[&["--cuts", &cuts, "--history", &history], seeded.as_slice()].concat(),
        ),
        on_disks(
            "power-fuse-dual",
            "The same in `dual` mode. The replicated log keeps its power, and the node must \
             recover from it what the disk lost.",
            &[&["--cuts", &cuts, "--history", "0"], seeded.as_slice()].concat(),
        ),
        on_disks(
            "disk",
            "The disk fails, fills up, slows down, hangs and recovers. The node must report the \
             fault, reject webhooks that it cannot store, and resume without intervention.",
            &seeded,
        ),
        on_disks("disk-dual", "The same in `dual` mode.", &seeded),
        on_disks(
            "power-shutdown",
            "Shuts down the file system under the running node, with and without flushing its \
             journal.",
            &[&["--cycles", &cycles], seeded.as_slice()].concat(),
        ),
        on_disks(
            "power-shutdown-dual",
            "The same in `dual` mode.",
            &[&["--cycles", &cycles], seeded.as_slice()].concat(),
        ),
        on_disks(
            "power-dm",
            "Cuts the power with device-mapper: the disk drops or fails all writes from a given \
             moment, and a write log is replayed to each flush. Runs in QEMU if the kernel lacks \
             these targets.",
            &seeded,
        ),
        on_disks("power-dm-dual", "The same in `dual` mode.", &seeded),
        part(
            "sim",
            "Runs the node's commit and delivery code with a simulated disk, clock, sender and \
             receiver. Each seed injects at least 5 disk faults, plus power cuts and kills at \
             random moments.",
            &["sim", "--seeds", &seeds, "--from", &seed],
        ),
        part(
            "sim-dual",
            "The same in `dual` mode, with host loss and a replicated log that confirms late, \
             twice, out of order or never, is truncated, or is recreated.",
            &["sim", "--dual", "--seeds", &dual_seeds, "--from", &seed],
        ),
        part(
            "sim-enumerated",
            "An exhaustive simulation of a short run: each disk operation fails in turn, in \
             seven ways, and the power is cut before and after every flush.",
            &["sim", "--enumerate"],
        ),
        Part {
            program: Program::Other,
            ..part(
                "sim-fleet",
                "Runs two or three whole nodes with simulated disks, object stores, intake log, Redis and \
                 consumers. Each seed injects outages, restarts, lost hosts and mistakes of an operator.",
                &[
                    &[
                        "env",
                        &format!("ANKUSA_SIM_SEED={seed}"),
                        &format!("ANKUSA_FLEET_SEEDS={seeds}"),
                    ][..],
                    &FLEET_SIMULATION,
                ]
                .concat(),
            )
        },
        live(
            "soak",
            "Runs one node for two hours under recurring faults. Its memory, file descriptors and \
             disk use must not grow.",
            &["soak", "--rate", "5000"],
        ),
        part(
            "mutations",
            "Enables deliberate bugs in the node, one at a time. The simulation or a test must \
             detect each.",
            &["mutations"],
        ),
    ];
    for part in &mut all {
        match part.name {
            "broker" | "broker-secure" | "host-loss" | "fleet" if !are_brokers_up() => {
                part.lacks = Some("Kafka is not running (`drills/kafka up separate`)".to_owned());
            }
            "soak" if !plan.only.iter().any(|name| name == "soak") => {
                part.lacks = Some("it needs a release build; select it with `--only`".to_owned());
            }
            "sim-fleet" if !can_run_tests() => {
                part.lacks = Some("it needs cargo and the sources".to_owned());
            }
            // Some mutations are detected only by tests, which need the source tree.
            "mutations" if !can_run_tests() => {
                part.command.push("--without-tests".to_owned());
                part.omits = Some(noticed_by_tests());
            }
            _ => {}
        }
    }
    Ok(all)
}

/// The mutations that `--without-tests` leaves out.
fn noticed_by_tests() -> String {
    let tests = Mutation::ALL
        .iter()
        .filter(|m| matches!(noticed_by(**m), NoticedBy::Test(_)));
    let breaks: Vec<&str> = tests.map(|mutation| mutation.breaks()).collect();
    format!(
        "{} that only a test detects, which needs cargo and the sources: the program {}",
        breaks.len(),
        breaks.join("; ")
    )
}

fn can_run_tests() -> bool {
    let output = Command::new("cargo").arg("--version").output();
    output.is_ok_and(|output| output.status.success()) && Path::new("drills/cargo").exists()
}

fn are_brokers_up() -> bool {
    let first = SocketAddr::from(([127, 0, 0, 1], 19_091));
    TcpStream::connect_timeout(&first, Duration::from_secs(1)).is_ok()
}
