//! The drills of the page, and what each does to the node in words for someone who has never seen
//! it.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use super::AllPlan;
use crate::mutations::{MUTATIONS, NoticedBy};

/// One drill of the page.
pub struct Part {
    /// Its name on the page.
    pub name: &'static str,
    /// What is done to the node.
    pub what: &'static str,
    /// Its command line.
    pub command: Vec<String>,
    /// Why it cannot run here, where that is known before.
    pub lacks: Option<String>,
    /// What of it cannot run here, and why.
    pub omits: Option<String>,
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
        command: words.iter().map(|word| (*word).to_owned()).collect(),
        lacks: None,
        omits: None,
    };
    let live =
        |name, what, words: &[&str]| part(name, what, &[words, &["--binary", &binary]].concat());
    // Those that make file systems of their own.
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
            "The same event is sent at once over many connections, so that every core of the node \
             gets it; it must become one webhook. Then the node is stopped or killed and started \
             with fewer and with more cores, and must still know every event.",
            &["cores"],
        ),
        live(
            "kill",
            "The process is killed (SIGKILL) while webhooks pour in: at random moments, at named \
             places in the middle of a write, and during its own start, twice in a row.",
            &[&["kill", "--kills", &kills], seeded.as_slice()].concat(),
        ),
        live(
            "kill-dual",
            "In the mode `dual` every webhook also goes into a replicated log before it is \
             acknowledged. The process is killed under load, during its start, in the middle of a \
             backup, a restore and a recovery; and every few kills the whole machine is lost with \
             its disk, and made whole again from a backup and the log, or from the log alone.",
            &[
                &["kill", "--dual", "--kills", &dual_kills, "--acked", "400"],
                seeded.as_slice(),
            ]
            .concat(),
        ),
        live(
            "broker",
            "The replicated log is on three real Kafka brokers, which are killed, paused and moved, \
             and whose topic is changed, emptied and made again. Nothing may be acknowledged while \
             they cannot confirm it.",
            &["broker"],
        ),
        live(
            "broker-secure",
            "The same brokers over TLS, with a certificate, a password and few rights: each of them is taken \
             away under load, or has ended. And the topic loses what it held.",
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
            "The power is cut while webhooks pour in. The disk is made by the drill and sees every \
             write and every flush: whatever the node had not flushed is lost, torn or reordered, \
             sector by sector. Then the disk fails writes and flushes, or lies about one. Last, a \
             stretch of writes is recorded, and the power is cut at every single flush of it.",
            &[&["--cuts", &cuts, "--history", &history], seeded.as_slice()].concat(),
        ),
        on_disks(
            "power-fuse-dual",
            "The same in the mode `dual`, with the replicated log on another machine that keeps its power: \
             what the disk lost must come back from there.",
            &[&["--cuts", &cuts, "--history", "0"], seeded.as_slice()].concat(),
        ),
        on_disks(
            "disk",
            "The disk fails, is full, is slow, stops answering, and is well again. The node must say \
             so, refuse what it cannot keep, and go on by itself.",
            &seeded,
        ),
        on_disks("disk-dual", "The same in the mode `dual`.", &seeded),
        on_disks(
            "power-shutdown",
            "The file system is shut down under the running node, as a power cut does, with and \
             without its journal.",
            &[&["--cycles", &cycles], seeded.as_slice()].concat(),
        ),
        on_disks(
            "power-shutdown-dual",
            "The same in the mode `dual`.",
            &[&["--cycles", &cycles], seeded.as_slice()].concat(),
        ),
        on_disks(
            "power-dm",
            "The power is cut with the Linux kernel's own tools for it (device-mapper): a disk that \
             drops or fails every write from one moment on, and a record of every write, rebuilt at \
             every flush. A kernel without these tools starts one that has them in an emulator.",
            &seeded,
        ),
        on_disks("power-dm-dual", "The same in the mode `dual`.", &seeded),
        part(
            "sim",
            "The core of the node runs on a simulated disk, clock, sender and receiver, thousands of \
             times, each time with other troubles: at least 5 faults of the disk in every run, power \
             cuts and kills at any moment.",
            &["sim", "--seeds", &seeds, "--from", &seed],
        ),
        part(
            "sim-dual",
            "The same in the mode `dual`, with a replicated log that confirms late, twice, out of \
             order or never, loses its end or is made anew, and with machines that are lost.",
            &["sim", "--dual", "--seeds", &dual_seeds, "--from", &seed],
        ),
        part(
            "sim-enumerated",
            "The same, but nothing left to chance: in a short run every single operation of the disk \
             fails in turn, in seven ways, and the power is cut before and after every flush.",
            &["sim", "--enumerate"],
        ),
        part(
            "mutations",
            "The other way round: the node's code is broken on purpose, each time in another way, and \
             the simulation or a test must notice.",
            &["mutations"],
        ),
    ];
    for part in &mut all {
        match part.name {
            "broker" | "broker-secure" | "host-loss" | "fleet" if !are_brokers_up() => {
                part.lacks = Some("no Kafka brokers here (`drills/kafka up separate`)".to_owned());
            }
            // Some are noticed by tests, which need the sources.
            "mutations" if !(has_cargo() && Path::new("drills/Cargo.toml").exists()) => {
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
    let tests = MUTATIONS
        .iter()
        .filter(|m| matches!(m.noticed_by, NoticedBy::Test(_)));
    let breaks: Vec<&str> = tests.map(|mutation| mutation.breaks).collect();
    format!(
        "{} that only a test notices, which needs cargo and the sources: the program {}",
        breaks.len(),
        breaks.join("; ")
    )
}

fn has_cargo() -> bool {
    let output = Command::new("cargo").arg("--version").output();
    output.is_ok_and(|output| output.status.success())
}

fn are_brokers_up() -> bool {
    let first = SocketAddr::from(([127, 0, 0, 1], 19_091));
    TcpStream::connect_timeout(&first, Duration::from_secs(1)).is_ok()
}
