//! Renders the report for readers who are new to the project. All counts come from the drills' output.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use super::{AllPlan, End, Outcome, Part};
use crate::mutations;
use crate::power::host::run;

/// The totals of a drill's output.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Sums {
    acked: u64,
    /// `None` if unknown, which is the case for a simulation with a violation.
    recovered: Option<u64>,
    missing: u64,
    altered: u64,
    invented: u64,
    duplicates: u64,
    extra: u64,
    /// A simulation's other violations, each with its count.
    others: Vec<String>,
}

/// The number after the last `name=` in a line.
fn number(line: &str, name: &str) -> Option<u64> {
    let words = line.split([' ', ';', ',']);
    let mut values =
        words.filter_map(|word| word.strip_prefix(name)?.strip_prefix('=')?.parse().ok());
    values.next_back()
}

fn sums(lines: &[String]) -> Sums {
    let mut sums = Sums::default();
    let (mut recovered, mut is_known) = (0, true);
    for line in lines.iter().filter(|line| is_deed(line)) {
        let add = |sum: &mut u64, name| *sum += number(line, name).unwrap_or(0);
        if line.starts_with("sim: did ") {
            // The simulation checks every acked hook, and reports missing ones as violations.
            add(&mut sums.acked, "acked");
            add(&mut recovered, "acked");
        }
        if let Some(kinds) = line.strip_prefix("sim: violations: ") {
            is_known = false;
            for (kind, count) in kinds.split(' ').filter_map(|kind| kind.split_once('=')) {
                let sum = match kind {
                    "Missing" => &mut sums.missing,
                    "Altered" => &mut sums.altered,
                    "Invented" => &mut sums.invented,
                    "DuplicateHook" => &mut sums.duplicates,
                    "ExtraDelivery" => &mut sums.extra,
                    _ => {
                        sums.others.push(format!("{kind} {count}"));
                        continue;
                    }
                };
                *sum += count.parse().unwrap_or(0);
            }
        }
        if number(line, "acked").is_none() || number(line, "missing").is_none() {
            continue;
        }
        add(&mut sums.acked, "acked");
        add(&mut recovered, "recovered");
        add(&mut sums.missing, "missing");
        add(&mut sums.altered, "altered");
        add(&mut sums.invented, "invented");
        add(&mut sums.duplicates, "duplicate_hooks");
        add(&mut sums.extra, "extra_deliveries");
    }
    sums.recovered = is_known.then_some(recovered);
    sums
}

/// Parses a line about a control into the mutation's name and whether it was caught.
fn control(line: &str) -> Option<(&str, bool)> {
    let (_, rest) = line.split_once("control ")?;
    let name = rest.split([' ', ':', ',']).find(|word| !word.is_empty())?;
    let is_caught = rest.contains("caught");
    (is_caught || rest.contains("MISSED")).then_some((name, is_caught))
}

/// Whether a line counts toward the totals. Controls and partial results that a later line sums do not.
fn is_deed(line: &str) -> bool {
    let is_part = line.contains(": cut ") || line.contains(": shutdown ");
    !line.contains("control ") && !is_part
}

/// Summarizes the injected faults from a drill's output.
fn deeds(lines: &[String]) -> String {
    let lines = || lines.iter().filter(|line| is_deed(line));
    let sum = |name: &str| lines().filter_map(|line| number(line, name)).sum();
    let count = |with: &str| lines().filter(|line| line.contains(with)).count() as u64;
    // Sums the numbers that directly precede `words`.
    let before = |words: &str| -> u64 {
        let found = lines().filter_map(|line| line.split_once(words));
        let numbers = found.filter_map(|(text, _)| text.rsplit(' ').next()?.parse::<u64>().ok());
        numbers.sum()
    };
    let counted = [
        (before(" at random moments"), "kills under load"),
        (before(" kills under load"), "kills under load"),
        (before(" at named points"), "kills at failpoints"),
        (before(" during boot"), "kills during startup"),
        (before(" during restores"), "kills during a restore"),
        (
            before(" hosts lost with a backup") + before(" without;"),
            "hosts lost",
        ),
        (sum("cuts") + count(", cut "), "power cuts"),
        (count(" undelivered hooks in its backup "), "hosts replaced"),
        (sum("sequences"), "sequences of operator actions"),
        (sum("shutdowns"), "file systems shut down"),
        (
            count(" writes_failed=") + count(", period ") + count(" probe="),
            "disk faults",
        ),
        (
            sum("flushes") + sum("flush_points"),
            "power cuts at a recorded flush",
        ),
        (sum("subsets"), "with a subset of the unflushed writes"),
        (before(" seeds, "), "runs"),
        (sum("kills"), "kills"),
        (before(" cases, injected"), "cases"),
        (sum("starts"), "starts with a different core count"),
        (sum("events_at_once"), "events sent 32 times at once"),
        (
            lines().filter(|line| is_trouble_of_brokers(line)).count() as u64,
            "broker faults",
        ),
    ];
    let words = counted.iter().filter(|(number, _)| *number > 0);
    let words: Vec<String> = words.map(|(n, what)| format!("{n} {what}")).collect();
    match words.is_empty() {
        true => "see below".to_owned(),
        false => words.join(", "),
    }
}

/// Whether the line is the result of one broker fault: `broker: NAME passed …` or `FAILED`.
fn is_trouble_of_brokers(line: &str) -> bool {
    let rest = line.strip_prefix("broker: ");
    let word = rest.and_then(|rest| rest.split_whitespace().nth(1));
    matches!(word, Some("passed" | "FAILED"))
}

/// Renders the report as Markdown.
pub fn page(plan: &AllPlan, outcomes: &[Outcome], to_come: &VecDeque<Part>) -> String {
    let mut out = String::from(INTRODUCTION);
    verdict(&mut out, outcomes, to_come.len());
    kept(&mut out, outcomes);
    controls(&mut out, outcomes);
    left_out(&mut out, outcomes, to_come);
    out.push_str("\n## Environment\n\n");
    for (name, value) in host_facts(plan) {
        let _ = writeln!(out, "- {name}: {value}");
    }
    out.push_str("\n## Drill output\n");
    for outcome in outcomes {
        details(&mut out, outcome);
    }
    out
}

const INTRODUCTION: &str = "# Durability report

ankusa receives webhooks over HTTP, stores them on disk and delivers them to an application. A webhook is
*acknowledged* when its sender gets `201`. ankusa guarantees that an acknowledged webhook is delivered
unchanged, at least once.

The drills in this report test that guarantee. In each, a client sends webhooks and records every response,
the drill injects faults and restarts the node, and a receiver records every delivery. The two records are
then compared.

";

fn ran(outcomes: &[Outcome]) -> impl Iterator<Item = &Outcome> {
    let did = |outcome: &&Outcome| !matches!(outcome.end, End::LeftOut(_));
    outcomes.iter().filter(did)
}

fn verdict(out: &mut String, outcomes: &[Outcome], to_come: usize) {
    // The mutations test the drills themselves, and have their own table.
    let drills = ran(outcomes).filter(|outcome| outcome.part.name != "mutations");
    let count = drills.count();
    let failed: Vec<&str> = ran(outcomes)
        .filter(|outcome| outcome.end == End::Failed)
        .map(|outcome| outcome.part.name)
        .collect();
    let left_out = outcomes.len() - ran(outcomes).count();
    let seconds: u64 = ran(outcomes).map(|outcome| outcome.took.as_secs()).sum();
    let _ = match failed.as_slice() {
        [] => write!(out, "**All {count} drills that ran passed**"),
        some => write!(
            out,
            "**{} of the {count} drills that ran FAILED: {}**",
            some.len(),
            some.join(", ")
        ),
    };
    let _ = write!(out, ", in {} minutes", seconds.div_ceil(60));
    if left_out > 0 {
        let _ = write!(out, "; skipped: {left_out} ([why](#skipped))");
    }
    if to_come > 0 {
        let _ = write!(out, "; **not run: {to_come}** ([which](#skipped))");
    }
    out.push_str(".\n\n");
}

fn kept(out: &mut String, outcomes: &[Outcome]) {
    out.push_str(
        "## Results\n\n| drill | faults injected | acknowledged | recovered | missing | altered \
         | invented | doubled | repeated | |\n|---|---|--:|--:|--:|--:|--:|--:|--:|---|\n",
    );
    for outcome in ran(outcomes).filter(|outcome| outcome.part.name != "mutations") {
        let s = sums(&outcome.lines);
        let cells = match (s.acked, s.recovered) {
            // An enumeration checks each case separately and prints no totals.
            (0, Some(_)) => "– | – | – | – | – | – | –".to_owned(),
            (acked, recovered) => format!(
                "{} | {} | {} | {} | {} | {} | {}",
                if acked > 0 {
                    acked.to_string()
                } else {
                    "–".to_owned()
                },
                recovered.map_or("–".to_owned(), |count| count.to_string()),
                s.missing,
                s.altered,
                s.invented,
                s.duplicates,
                s.extra
            ),
        };
        let mut word = word(&outcome.end).to_owned();
        if !s.others.is_empty() {
            let _ = write!(word, ": {}", s.others.join(", "));
        }
        let _ = writeln!(
            out,
            "| [{0}](#{0}) | {1} | {cells} | {word} |",
            outcome.part.name,
            deeds(&outcome.lines),
        );
    }
    out.push_str(
        "\n- *acknowledged*, *recovered*: totals over all comparisons. A webhook that is checked \
         after each of ten power cuts counts ten times.\n- *missing*: acknowledged and never \
         delivered. *altered*: delivered with different bytes. *invented*: delivered and never \
         sent. *doubled*: one event became two webhooks. **These four must be 0.**\n- \
         *repeated*: the same webhook delivered again. A limited number is allowed after a \
         crash: the receiver can detect repeats by id.\n",
    );
}

fn controls(out: &mut String, outcomes: &[Outcome]) {
    out.push_str(
        "\n## Negative controls\n\nEach control enables a deliberate bug in the node. The drill \
         must then detect missing webhooks or another violation.\n\n| drill | injected bug | \
         detected |\n|---|---|---|\n",
    );
    for outcome in ran(outcomes) {
        let found: Vec<_> = outcome.lines.iter().filter_map(|l| control(l)).collect();
        let mut named = Vec::new();
        for (name, _) in &found {
            if named.contains(name) {
                continue;
            }
            named.push(name);
            let of_it = || found.iter().filter(|(other, _)| other == name);
            let caught = of_it().filter(|(_, is_caught)| *is_caught).count();
            let word = match (caught, of_it().count()) {
                (caught, all) if caught < all => format!("**NO** ({caught} of {all} times)"),
                (1, _) => "yes".to_owned(),
                (caught, _) => format!("yes, {caught} times"),
            };
            let known = mutations::all().find(|mutation| mutation.name == *name);
            let breaks = known.map_or("keeps no replicated log", |mutation| mutation.breaks);
            let _ = writeln!(out, "| {} | {breaks} | {word} |", outcome.part.name);
        }
    }
}

fn left_out(out: &mut String, outcomes: &[Outcome], to_come: &VecDeque<Part>) {
    out.push_str("\n## Skipped\n\n");
    let mut is_any = false;
    for outcome in outcomes {
        if let End::LeftOut(why) = &outcome.end {
            let _ = writeln!(
                out,
                "- `{}`: {why}. {}",
                outcome.part.name, outcome.part.what
            );
            is_any = true;
        } else if let Some(omits) = &outcome.part.omits {
            let _ = writeln!(out, "- of `{}`: {omits}", outcome.part.name);
            is_any = true;
        }
    }
    for part in to_come {
        let _ = writeln!(
            out,
            "- `{}`: had not run when this report was written. {}",
            part.name, part.what
        );
    }
    if !is_any && to_come.is_empty() {
        out.push_str("Nothing.\n");
    }
}

fn details(out: &mut String, outcome: &Outcome) {
    if matches!(outcome.end, End::LeftOut(_)) {
        return;
    }
    let _ = writeln!(
        out,
        "\n### {}\n\n{}\n\n{} after {} s.\n\n<details><summary>Output</summary>\n\n```\n$ \
         ankusa-drills {}",
        outcome.part.name,
        outcome.part.what,
        word(&outcome.end),
        outcome.took.as_secs(),
        outcome.part.command.join(" "),
    );
    for line in &outcome.lines {
        out.push_str(line);
        out.push('\n');
    }
    out.push_str("```\n\n</details>\n");
}

fn word(end: &End) -> &'static str {
    match end {
        End::Passed => "passed",
        End::Failed => "**FAILED**",
        End::LeftOut(_) => "skipped",
    }
}

fn host_facts(plan: &AllPlan) -> Vec<(&'static str, String)> {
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

    fn lines(lines: &[&str]) -> Vec<String> {
        lines.iter().map(|line| (*line).to_owned()).collect()
    }

    #[test]
    fn sums_leave_controls_out() {
        let lines = lines(&[
            "kill: acked=10 recovered=9 missing=1 altered=0 invented=0 duplicate_hooks=0 \
             extra_deliveries=4 (at most 8192)",
            "x: log-writes: flush_points=2 acked=1..5 bad=0; over all images: acked=7 recovered=7 \
             missing=0 altered=0",
            "x: history flushes=60 acked=105..726 subsets=651",
            "kill: control a caught: acked=5 recovered=1 missing=4",
            "control b: MISSED: nothing",
            "x: control c: acked=4 missing=0 not seen in this history",
            "power-fuse: ext4: cut 3 (half): acked=9 recovered=8 missing=1",
            "sim: did sent=9 acked=3 ",
        ]);
        let expected = Sums {
            acked: 20,
            recovered: Some(19),
            missing: 1,
            extra: 4,
            ..Sums::default()
        };
        assert_eq!(sums(&lines), expected);
    }

    #[test]
    fn a_broken_simulation_says_what_was_broken_and_not_that_all_was_found() {
        let lines = lines(&[
            "sim: did sent=9 acked=3 ",
            "sim: violations: Altered=1 Missing=2 Refused=4 Stuck=1",
        ]);
        let expected = Sums {
            acked: 3,
            recovered: None,
            missing: 2,
            altered: 1,
            others: vec!["Refused 4".into(), "Stuck 1".into()],
            ..Sums::default()
        };
        assert_eq!(sums(&lines), expected);
    }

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

    #[test]
    fn what_was_done_is_counted_without_the_controls() {
        let lines = lines(&[
            "kill: 20 at random moments, 34 at named points, 10 during boot",
            "power-fuse: ext4: half cuts=3 acked=1 missing=0",
            "power-fuse: ext4: suffix cuts=2 acked=1 missing=0",
            "power-fuse: ext4: control skip_sync caught after 1 cuts: acked=4 missing=2",
            "sim: every flush (seed 1): 1234 cases, injected 5 EIO",
            "cores: starts=4 events_at_once=80",
            "broker: one-down             passed   12 s  accepting; 5 records",
            "broker: two-down             FAILED    9 s  acked",
            "broker: acked=1 recovered=1 missing=0",
        ]);
        assert_eq!(
            deeds(&lines),
            "20 kills under load, 34 kills at failpoints, 10 kills during startup, 5 power cuts, \
             1234 cases, 4 starts with a different core count, 80 events sent 32 times at once, \
             2 broker faults"
        );
    }

    #[test]
    fn a_control_is_told_with_its_name_and_whether_it_was_noticed() {
        let cases = [
            (
                "x: control skip_sync caught after 1 cuts: missing=2",
                Some(("skip_sync", true)),
            ),
            (
                "x: control skip_sync: acked=1 missing=0 MISSED",
                Some(("skip_sync", false)),
            ),
            (
                "control  a   says what  caught by simulation",
                Some(("a", true)),
            ),
            ("x: acked=1 missing=0 passed", None),
        ];
        for (line, expected) in cases {
            assert_eq!(control(line), expected, "{line}");
        }
    }
}
