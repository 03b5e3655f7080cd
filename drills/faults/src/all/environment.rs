//! Describes the program, the host and the options of a run.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use super::AllPlan;
use crate::power::host::run;

/// The program and the host of a run.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) struct Environment {
    pub(super) program: String,
    pub(super) commit: String,
    pub(super) system: String,
    pub(super) processor: String,
    pub(super) memory: String,
}

impl Environment {
    pub(super) fn of(plan: &AllPlan) -> Environment {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let field = |text: &str, name: &str| {
            let line = text.lines().find(|line| line.starts_with(name));
            let value = line.and_then(|line| line.split([':', '=']).nth(1));
            value
                .unwrap_or_default()
                .trim()
                .trim_matches('"')
                .to_owned()
        };
        let git = |arguments: &[&str]| {
            said(
                Command::new("git")
                    .arg("--no-optional-locks")
                    .args(arguments),
            )
        };
        // Stored results and the manual do not change the program.
        let changes = git(&[
            "status",
            "--porcelain",
            "--",
            "*.rs",
            "*Cargo.toml",
            "Cargo.lock",
        ]);
        let modified = if changes.is_empty() { "" } else { "-modified" };
        let cpus = std::thread::available_parallelism().map_or(0, |n| n.get());
        Environment {
            program: said(Command::new(&plan.binary).arg("--version")),
            commit: git(&["rev-parse", "--short=8", "HEAD"]) + modified,
            system: format!(
                "{}, Linux {}",
                field(&read("/etc/os-release"), "PRETTY_NAME"),
                read("/proc/sys/kernel/osrelease").trim()
            ),
            processor: format!("{cpus} × {}", field(&read("/proc/cpuinfo"), "model name")),
            memory: field(&read("/proc/meminfo"), "MemTotal"),
        }
    }
}

/// The output of a command, which is empty if the command cannot run.
fn said(command: &mut Command) -> String {
    command.output().map_or(String::new(), |output| {
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    })
}

pub(super) fn host_facts(plan: &AllPlan) -> Vec<(&'static str, String)> {
    let environment = Environment::of(plan);
    vec![
        ("program under test", environment.program),
        ("source revision", environment.commit),
        ("system", environment.system),
        ("processor", environment.processor),
        ("memory", environment.memory),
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
            publish: false,
        };
        assert_eq!(
            choices(&plan),
            " --seed 7 --scale 3 --only kill,sim --skip disk"
        );
    }
}
