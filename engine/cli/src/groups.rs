//! Groups the commands in the main help page, and the options in the other pages.

use clap::{Arg, Command};

/// A command that is not listed here goes in the last group.
const GROUPS: [(&str, &[&str]); 5] = [
    (
        "Run and check",
        &[
            "serve", "status", "report", "console", "reload", "doctor", "send", "node",
        ],
    ),
    (
        "Hooks and sources",
        &[
            "hook",
            "dlq",
            "replay",
            "quarantine",
            "source",
            "sink",
            "listen",
        ],
    ),
    (
        "Storage and recovery",
        &[
            "backup",
            "restore",
            "recover",
            "rehearse",
            "take-over",
            "wal",
        ],
    ),
    (
        "Configuration",
        &[
            "init",
            "config",
            "check-config",
            "print-config",
            "config-schema",
            "config-reference",
        ],
    ),
    ("Other", &[]),
];

/// In a command with `--since`, these options select the hooks.
const FILTERS: &[&str] = &[
    "tenant",
    "source",
    "sink",
    "since",
    "until",
    "delivered-since",
    "delivered-until",
    "type",
    "group",
    "batch",
    "state",
    "outcome",
    "status",
    "reason",
    "field",
    "text",
    "where",
    "key",
    "id",
];

fn heading(option: &Arg, has_filters: bool) -> Option<&'static str> {
    match option.get_long()? {
        "config" | "env-file" => Some("Configuration"),
        "url" | "token" | "node" if option.is_global_set() => Some("Connection"),
        "json" | "table" | "limit" | "cursor" if has_filters => Some("Output"),
        name if has_filters && FILTERS.contains(&name) => Some("Filters"),
        _ => None,
    }
}

/// Puts the options of `command` and its subcommands under headings.
pub(super) fn add_headings(command: Command) -> Command {
    let has_filters = command
        .get_arguments()
        .any(|option| option.get_long() == Some("since"));
    command
        .mut_args(|option| match heading(&option, has_filters) {
            Some(heading) => option.help_heading(heading),
            None => option,
        })
        .mut_subcommands(add_headings)
}

/// Replaces the list of subcommands in the help page of `root`.
pub(super) fn add(root: Command) -> Command {
    let is_listed = |name: &str| GROUPS.iter().any(|(_, names)| names.contains(&name));
    let visible = || {
        root.get_subcommands()
            .filter(|command| !command.is_hide_set())
    };
    let mut list = String::new();
    for (title, names) in GROUPS {
        let listed = names.iter().filter_map(|name| root.find_subcommand(name));
        let others = visible().filter(|command| names.is_empty() && !is_listed(command.get_name()));
        list += &format!("{title}:\n");
        for command in listed.chain(others) {
            // The command's own page has the rest of the text.
            let about = command
                .get_about()
                .map(ToString::to_string)
                .unwrap_or_default();
            let summary = about.split(". ").next().unwrap_or_default();
            let summary = summary.split(';').next().unwrap_or_default();
            let summary =
                ankusa_runtime::advice::wrap(summary, &" ".repeat(20), super::examples::WIDTH);
            list += &format!("  {:18}{}\n", command.get_name(), summary.trim_start());
        }
        list.push('\n');
    }
    root.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{list}Options:\n{{options}}{{after-help}}"
    ))
}
