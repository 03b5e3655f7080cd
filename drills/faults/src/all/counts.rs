//! Reads the counts of faults, hooks and controls from the lines that a drill has printed.

/// The totals of a drill's output.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sums {
    pub(super) acked: u64,
    /// `None` if unknown, which is the case for a simulation with a violation.
    pub(super) recovered: Option<u64>,
    pub(super) missing: u64,
    pub(super) altered: u64,
    pub(super) invented: u64,
    pub(super) duplicates: u64,
    pub(super) extra: u64,
    /// A simulation's other violations, each with its count.
    pub(super) others: Vec<String>,
}

/// The number after the last `name=` in a line.
fn number(line: &str, name: &str) -> Option<u64> {
    let words = line.split([' ', ';', ',']);
    let mut values =
        words.filter_map(|word| word.strip_prefix(name)?.strip_prefix('=')?.parse().ok());
    values.next_back()
}

pub(super) fn sums(lines: &[String]) -> Sums {
    let mut sums = Sums::default();
    let (mut recovered, mut is_known) = (0, true);
    for line in lines.iter().filter(|line| is_deed(line)) {
        let add = |sum: &mut u64, name| *sum += number(line, name).unwrap_or(0);
        if line.starts_with("sim: did ") {
            // The simulation checks every acked hook, and reports missing ones as violations.
            add(&mut sums.acked, "acked");
            add(&mut recovered, "acked");
        }
        if let Some(all) = delivered_in_soak(line) {
            sums.acked += all;
            recovered += all;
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

/// The soak prints this line only if no acknowledged hook is missing.
fn delivered_in_soak(line: &str) -> Option<u64> {
    let (count, _) = line.strip_prefix("soak: all ")?.split_once(" acked ")?;
    count.parse().ok()
}

/// What a drill has found with one deliberate bug.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Control<'a> {
    pub(super) mutation: &'a str,
    pub(super) runs: usize,
    pub(super) caught: usize,
    /// The acknowledged hooks that the bug has lost in all runs. `None` if the drill detects it in another way.
    pub(super) missing: Option<u64>,
}

/// The controls of a drill, in the order in which they ran first.
pub(super) fn controls(lines: &[String]) -> Vec<Control<'_>> {
    let mut controls: Vec<Control<'_>> = Vec::new();
    for line in lines {
        let Some((mutation, is_caught)) = control(line) else {
            continue;
        };
        let known = controls.iter().position(|other| other.mutation == mutation);
        let at = known.unwrap_or_else(|| {
            controls.push(Control {
                mutation,
                runs: 0,
                caught: 0,
                missing: None,
            });
            controls.len() - 1
        });
        controls[at].runs += 1;
        controls[at].caught += usize::from(is_caught);
        if let Some(missing) = number(line, "missing") {
            *controls[at].missing.get_or_insert(0) += missing;
        }
    }
    controls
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
pub(super) fn deeds(lines: &[String]) -> Option<String> {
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
        (count(" seals="), "rounds with a fault"),
        (sum("starts"), "starts with a different core count"),
        (sum("events_at_once"), "events sent 32 times at once"),
        (
            lines().filter(|line| is_trouble_of_brokers(line)).count() as u64,
            "broker faults",
        ),
    ];
    let words = counted.iter().filter(|(number, _)| *number > 0);
    let words: Vec<String> = words.map(|(n, what)| format!("{n} {what}")).collect();
    (!words.is_empty()).then(|| words.join(", "))
}

/// Whether the line is the result of one broker fault: `broker: NAME passed …` or `FAILED`.
fn is_trouble_of_brokers(line: &str) -> bool {
    let rest = line.strip_prefix("broker: ");
    let word = rest.and_then(|rest| rest.split_whitespace().nth(1));
    matches!(word, Some("passed" | "FAILED"))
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
            deeds(&lines).as_deref().unwrap_or_default(),
            "20 kills under load, 34 kills at failpoints, 10 kills during startup, 5 power cuts, \
             1234 cases, 4 starts with a different core count, 80 events sent 32 times at once, \
             2 broker faults"
        );
    }

    #[test]
    fn the_soak_counts_its_hooks_once() {
        let lines = lines(&[
            "soak: 20 s Kill: acked=40 seals=0/3 memory_kib=9",
            "soak: 40 s Restart: acked=90 seals=1/3 memory_kib=9",
            "soak: all 90 acked hooks were delivered and archived",
        ]);
        let sums = sums(&lines);
        assert_eq!((sums.acked, sums.recovered), (90, Some(90)));
        assert_eq!(
            deeds(&lines).as_deref().unwrap_or_default(),
            "2 rounds with a fault"
        );
    }

    #[test]
    fn the_runs_of_a_control_are_added() {
        let lines = lines(&[
            "x: ext4: control skip_sync caught after 1 cuts: acked=4 missing=2",
            "x: ext4: control other caught: the discarded hooks got [201]",
            "x: xfs: control skip_sync caught after 3 cuts: acked=9 missing=5",
            "x: xfs: control skip_sync MISSED",
        ]);
        let expected = [
            Control {
                mutation: "skip_sync",
                runs: 3,
                caught: 2,
                missing: Some(7),
            },
            Control {
                mutation: "other",
                runs: 1,
                caught: 1,
                missing: None,
            },
        ];
        assert_eq!(controls(&lines), expected);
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
