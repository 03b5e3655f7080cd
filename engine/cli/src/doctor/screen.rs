//! The output of `doctor` on a terminal: a verdict, the failures, the warnings, and then what has passed.

use ankusa_config::Config;
use ankusa_cores::log::with_command_config;
use ankusa_runtime::advice::Advice;
use ankusa_runtime::text::counted;

use super::Check;
use crate::operator::problems::render;
use crate::output::table;

/// Stands for the spaces of a command inside a sentence, while that is wrapped.
const KEPT_SPACE: &str = "\u{2423}";

pub(super) fn of(config: &Config, checks: &[Check]) -> String {
    let with = |result| checks.iter().filter(move |check| check.result == result);
    let failures = with("failed").count() as u64;
    let warnings = with("warning").count() as u64;
    let mut screen = match (failures, warnings) {
        (0, 0) => "OK: Every check has passed.".into(),
        (0, _) => format!("WARNING: {}.", counted(warnings, "warning")),
        (_, 0) => format!("FAILING: {}.", counted(failures, "failed check")),
        _ => format!(
            "FAILING: {}, {}.",
            counted(failures, "failed check"),
            counted(warnings, "warning")
        ),
    };
    for check in with("failed").chain(with("warning")) {
        let message = format!("{}: {}: {}", check.result, check.name, check.detail);
        screen += &format!(
            "\n\n{}",
            finding(config, &message, check.command.as_deref())
        );
    }
    let passed = with("ok").map(|check| [check.name.clone(), check.detail.clone()]);
    format!("{screen}\n\n{}", table(["PASSED", "DETAIL"], passed))
}

/// A message, with the broker's `command` on its own line. No command is wrapped.
pub(crate) fn finding(config: &Config, message: &str, command: Option<&str>) -> String {
    let Some((command, quoted)) = command.zip(Quoted::find(message)) else {
        let parts = message
            .split('`')
            .enumerate()
            .map(|(index, part)| match index % 2 {
                0 => part.to_owned(),
                _ => part.replace(' ', KEPT_SPACE),
            });
        return render(config, "", &Vec::from_iter(parts).join("`"), &Advice::new())
            .replace(KEPT_SPACE, " ");
    };
    let step = match command.contains("--command-config") {
        true => "With an administrator's TLS settings and login in client.properties, run",
        false => "Run",
    };
    let message = format!("{}{}.", quoted.before, quoted.after);
    render(config, "", &message, &Advice::new().run(step, command))
}

/// The command in a message about the intake log.
struct Quoted<'a> {
    before: &'a str,
    command: &'a str,
    /// A remark in parentheses.
    after: &'a str,
}

impl Quoted<'_> {
    fn find(message: &str) -> Option<Quoted<'_>> {
        let starts = [": kafka-", "; kafka-", ": nats "]
            .into_iter()
            .filter_map(|start| message.rfind(start));
        let (before, rest) = message.split_at(starts.max()?);
        let rest = &rest[2..];
        let (command, after) = rest.split_at(rest.find(" (").unwrap_or(rest.len()));
        // A broker's host name can begin like a program.
        let is_command =
            command.starts_with("nats ") || command.contains(".sh --bootstrap-server ");
        is_command.then_some(Quoted {
            before,
            command,
            after,
        })
    }
}

/// The command in `detail`, complete for a shell.
pub(super) fn broker_command(detail: &str, is_secure: bool) -> Option<String> {
    let command = Quoted::find(detail)?
        .command
        .replace("<principal>", "PRINCIPAL");
    Some(with_command_config(&command, is_secure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_come_first_and_a_command_has_its_own_line() {
        let detail = "it is 1: kafka-configs.sh --bootstrap-server kafka-1:9093 --alter (soon)";
        let checks = [
            Check::ok("host", "fine"),
            Check::warning("files", "run `chmod 640 a`"),
            Check {
                command: broker_command(detail, true),
                ..Check::failed("log", detail)
            },
        ];
        let screen = of(&Config::tryout(), &checks);
        let lines = Vec::from_iter(screen.lines().map(str::trim));
        let expected = [
            "FAILING: 1 failed check, 1 warning.",
            "failed: log: it is 1 (soon).",
            "kafka-configs.sh --command-config client.properties --bootstrap-server kafka-1:9093 --alter",
            "warning: files: run `chmod 640 a`",
        ];
        let places = expected.map(|line| lines.iter().position(|own| *own == line));
        assert!(places[0] == Some(0) && places.is_sorted(), "{screen}");
        assert_eq!(
            broker_command("timeout: kafka-1:9093/bootstrap: refused", true),
            None
        );
    }
}
