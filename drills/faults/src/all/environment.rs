//! Describes the program, the host and the options of a run.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use super::AllPlan;
use crate::power::host::run;

pub(super) fn host_facts(plan: &AllPlan) -> Vec<(&'static str, String)> {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let field = |text: &str, name: &str| {
        let line = text.lines().find(|line| line.starts_with(name));
        line.and_then(|line| line.split(':').nth(1))
            .unwrap_or_default()
            .trim()
            .to_owned()
    };
    let said = |command: &mut Command| {
        let output = command.output();
        output.map_or(String::new(), |output| {
            String::from_utf8_lossy(&output.stdout).trim().to_owned()
        })
    };
    let cpus = std::thread::available_parallelism().map_or(0, |n| n.get());
    vec![
        (
            "program under test",
            said(Command::new(&plan.binary).arg("--version")),
        ),
        (
            "source revision",
            said(Command::new("git").args([
                "--no-optional-locks",
                "describe",
                "--always",
                "--dirty",
            ])),
        ),
        (
            "system",
            format!(
                "{}, Linux {}",
                field(&read("/etc/os-release").replace('=', ":"), "PRETTY_NAME").trim_matches('"'),
                read("/proc/sys/kernel/osrelease").trim()
            ),
        ),
        (
            "processor",
            format!("{} × {}", cpus, field(&read("/proc/cpuinfo"), "model name")),
        ),
        ("memory", field(&read("/proc/meminfo"), "MemTotal")),
        ("disk", disk_of(&std::env::temp_dir())),
        (
            "written",
            said(Command::new("date").args(["-u", "+%F %T UTC"])),
        ),
        (
            "to reproduce",
            format!(
                "`ankusa-drills all --report FILE --binary ankusa{}`; the seed determines the \
                 random choices",
                choices(plan)
            ),
        ),
    ]
}

/// Describes the file system and disk that hold `dir`. Drills without their own file system use them.
fn disk_of(dir: &Path) -> String {
    let said = |command: &[&str], more: &[&Path]| run(command, more).unwrap_or_default();
    let mount = said(&["findmnt", "-no", "SOURCE,FSTYPE", "-T"], &[dir]);
    let mut words = mount.split_whitespace();
    let (source, fs) = (words.next().unwrap_or("?"), words.next().unwrap_or("?"));
    // List the partition and its parent devices. The last is the disk.
    let devices = said(&["lsblk", "-sno", "MODEL,SIZE"], &[Path::new(source)]);
    let device: Vec<&str> = devices
        .lines()
        .last()
        .unwrap_or_default()
        .split_whitespace()
        .collect();
    format!(
        "{fs} on {source} ({}); the power and disk drills create their own file systems",
        device.join(" ")
    )
}

/// The options of this run, as command-line arguments.
fn choices(plan: &AllPlan) -> String {
    let mut words = format!(" --seed {}", plan.seed);
    if plan.quick {
        words.push_str(" --quick");
    }
    if plan.scale != 1 {
        let _ = write!(words, " --scale {}", plan.scale);
    }
    for (name, list) in [("only", &plan.only), ("skip", &plan.skip)] {
        if !list.is_empty() {
            let _ = write!(words, " --{name} {}", list.join(","));
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_again_has_every_choice() {
        let plan = AllPlan {
            binary: "ankusa".into(),
            report: "page.md".into(),
            seed: 7,
            scale: 3,
            quick: false,
            only: vec!["kill".into(), "sim".into()],
            skip: vec!["disk".into()],
            install: true,
        };
        assert_eq!(
            choices(&plan),
            " --seed 7 --scale 3 --only kill,sim --skip disk"
        );
    }
}
