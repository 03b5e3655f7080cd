//! Runs every drill in turn and writes a report for readers who are new to the project.
//!
//! Each drill runs as a separate command. The report contains its output and counts only what it printed.

mod counts;
mod environment;
mod page;
mod parts;
mod published;

use std::collections::VecDeque;
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::node::end_with_us;
use crate::power::host::HOST_LACKS;
use page::page;
use parts::{Part, Program, parts};

/// The drills' settings.
#[derive(Clone, Debug, clap::Args)]
pub struct AllPlan {
    /// The ankusa binary, built with the feature mutations
    #[arg(long)]
    pub binary: PathBuf,
    /// Output file for the Markdown report
    #[arg(long)]
    pub report: PathBuf,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Workload multiplier
    #[arg(long, default_value_t = 1)]
    pub scale: u32,
    /// Run a tenth of the workload, on ext4 only
    #[arg(long, conflicts_with = "scale")]
    pub quick: bool,
    /// Only these drills
    #[arg(long, value_delimiter = ',')]
    pub only: Vec<String>,
    /// Skip these drills
    #[arg(long, value_delimiter = ',')]
    pub skip: Vec<String>,
    /// Install missing packages with apt
    #[arg(long)]
    pub install: bool,
    /// Also store each result in drills/results, and update the manual's page on durability
    #[arg(long, conflicts_with = "quick")]
    pub publish: bool,
}

/// How a drill ended.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
enum End {
    /// The drill passed and every control was caught.
    Passed,
    /// The drill failed or missed a control.
    Failed,
    /// The drill was skipped, for this reason.
    LeftOut(String),
}

/// The output and result of one drill.
struct Outcome {
    part: Part,
    lines: Vec<String>,
    end: End,
    took: Duration,
}

/// Runs the drills and writes the report. Returns true if at least one passed and none failed.
pub fn run(plan: &AllPlan) -> Result<bool> {
    let program = std::env::current_exe()?;
    let mut outcomes = Vec::new();
    let mut to_come = VecDeque::from(parts(plan)?);
    while let Some(mut part) = to_come.pop_front() {
        let named = |list: &[String]| list.iter().any(|name| name == part.name);
        if named(&plan.skip) || !(plan.only.is_empty() || named(&plan.only)) {
            part.lacks = Some("not selected".to_owned());
        }
        println!("== {}", part.command_line());
        let outcome = run_part(&program, part)?;
        if plan.publish && !matches!(outcome.end, End::LeftOut(_)) {
            published::add(plan, &outcome)?;
        }
        outcomes.push(outcome);
        // Rewrite the report after each drill, so that an interrupted run keeps its results.
        fs::write(&plan.report, page(plan, &outcomes, &to_come))
            .with_context(|| plan.report.display().to_string())?;
    }
    println!("all: report written to {}", plan.report.display());
    // Skipped drills are listed in the report and are no failure, but at least one must run.
    let ended = |end: &End| outcomes.iter().filter(|o| o.end == *end).count();
    Ok(ended(&End::Passed) > 0 && ended(&End::Failed) == 0)
}

fn run_part(program: &Path, part: Part) -> Result<Outcome> {
    let started = Instant::now();
    if let Some(lacks) = part.lacks.clone() {
        println!("skipped: {lacks}");
        return Ok(Outcome {
            part,
            lines: Vec::new(),
            end: End::LeftOut(lacks),
            took: Duration::ZERO,
        });
    }
    let (program, arguments) = match part.program {
        Program::Drills => (program, &part.command[..]),
        Program::Other => (Path::new(&part.command[0]), &part.command[1..]),
    };
    let mut command = Command::new(program);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    // SIGTERM lets the drill release its mounts and devices.
    end_with_us(&mut command, libc::SIGTERM);
    let mut child = command
        .spawn()
        .with_context(|| program.display().to_string())?;
    let (out, err) = (child.stdout.take(), child.stderr.take());
    let (said, lines) = channel();
    let errors = said.clone();
    let reading = [
        std::thread::spawn(move || out.map(|out| pass_on(out, &said))),
        std::thread::spawn(move || err.map(|err| pass_on(err, &errors))),
    ];
    let shown = lines.iter().inspect(|line| println!("{line}"));
    // The fleet simulation prints a hash for each of its thousands of seeds.
    let lines: Vec<String> = shown
        .filter(|line| !line.starts_with("trace hash of seed "))
        .collect();
    for thread in reading {
        let _ = thread.join();
    }
    let status = child.wait()?;
    let end = match status.code() {
        Some(0) => End::Passed,
        Some(code) if code == i32::from(HOST_LACKS) => {
            let last = lines.last().map_or("", String::as_str);
            End::LeftOut(last.trim_start_matches("ankusa-drills: ").to_owned())
        }
        _ => End::Failed,
    };
    Ok(Outcome {
        part,
        lines,
        end,
        took: started.elapsed(),
    })
}

fn pass_on(from: impl Read, to: &Sender<String>) {
    for line in BufReader::new(from).lines().map_while(Result::ok) {
        let _ = to.send(line);
    }
}
