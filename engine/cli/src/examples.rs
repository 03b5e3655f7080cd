//! The examples in the help pages. Each page shows those that start with its command.

use clap::Command;

const EXAMPLES: &[&str] = &[
    "init --provider stripe --to http://127.0.0.1:8080/hooks --sign-as provider",
    "init --system --domain hooks.example.com --provider stripe --dual s3://hooks/prod --notify",
    "source add code --provider github --to http://127.0.0.1:8080/github",
    "init --verify token --source alerts --to http://127.0.0.1:8080/alerts --sign-as provider",
    "source add orders --verify hmac --header X-Signature --event-id json:id --to https://app.example.com/orders",
    "sink pause payments/app",
    "hook find evt_1042",
    "serve --config ankusa.yml",
    "status",
    "status --only node",
    "status --ack sink_failing:payments/app --for 2h",
    "report --since yesterday --until yesterday",
    "report --source payments --since 7d --hourly",
    "report --settle --source payments",
    "console",
    "reload",
    "reload --pid 4711",
    "doctor --config ankusa.yml",
    "send --source payments --type invoice.paid",
    "send --source payments --data @event.json",
    "listen --forward-to http://localhost:3000/hooks",
    "listen --queue https://hooks.example.com:4003/default/payments/dev --forward-to http://localhost:3000/hooks",
    "hook list --source payments --state dead --since 1d",
    "hook list --type 'charge.*' --where body.livemode",
    "hook tail --source payments",
    "hook resend --source payments --type charge.refunded --since 1d --dry-run",
    "hook resend --source payments --key evt_1042",
    "hook erase --source payments --field customer=cus_42 --dry-run",
    "hook erase 019b5414-7a10-7000-8c3f-5d2e9a41b7c6",
    "source set-url --source payments --to https://app.example.com/hooks",
    "source add-sink --source payments --sink billing --to https://billing.example.com/hooks",
    "source remove-sink --source payments --sink billing --dry-run",
    "source rotate-secret --source payments",
    "source rotate-secret --source payments --finish",
    "source list --tenant acme",
    "source show --tenant acme --source payments --export",
    "source apply sources.yml --tenant acme --dry-run",
    "source backfill --source code --since 2h --dry-run",
    "source delete --tenant acme --source payments",
    "hook find --source payments --key evt_1042",
    "hook show 019b5414-7a10-7000-8c3f-5d2e9a41b7c6 --body",
    "hook waiting --source payments",
    "hook cancel 019b5414-7a10-7000-8c3f-5d2e9a41b7c6",
    "hook cancel --source payments --sink app --until 1h --dry-run",
    "dlq list --source payments --status 5xx --since 2h",
    "dlq causes --source payments",
    "dlq purge --source payments --until 30d --dry-run",
    "replay start --source payments --status 404 --since 2h --dry-run",
    "replay start --id 019b5414-7a10-7000-8c3f-5d2e9a41b7c6 --wait",
    "replay start --archive --source payments --since 2026-12-01T00:00Z --until 1d",
    "replay start --source payments --sink app --to-sink billing --wait",
    "replay list",
    "replay show REPLAY_ID --wait",
    "replay pause REPLAY_ID",
    "replay resume REPLAY_ID --rate 1000",
    "replay cancel REPLAY_ID",
    "sink pause --source payments --sink app",
    "sink resume --source payments --sink app",
    "sink retry --source payments",
    "sink schema > inbox.sql",
    "sink test --source payments --data @event.json",
    "sink test --source payments --sink app --last 5",
    "sink test --id 019b5414-7a10-7000-8c3f-5d2e9a41b7c6",
    "quarantine list --source payments",
    "quarantine release --source payments --wait",
    "quarantine purge --reason missing_signature",
    "init --system --from s3://hooks/prod --region us-east-1",
    "init --system --join s3://hooks/prod --region us-east-1",
    "config push",
    "config pull",
    "config keep",
    "config share --address 10.0.0.1",
    "rehearse --from s3://hooks/prod --region us-east-1",
    "take-over",
    "node list",
    "node rescue edge-2",
    "node retire --drain 5m",
    "node rejoin",
    "wal verify --data-dir /var/lib/ankusa",
    "wal stat --data-dir /var/lib/ankusa",
    "wal dump --data-dir /var/lib/ankusa --shard 0 --records",
    "wal repair --data-dir /var/lib/ankusa --shard 0",
    "wal bench --dir /var/lib/ankusa",
    "backup now",
    "backup list --from secondary",
    "backup verify --manifest 12",
    "backup set-aside --from primary",
    "restore --from secondary --manifest 12",
    "recover --from earliest --dry-run",
    "check-config --config ankusa.yml",
    "print-config --config ankusa.yml",
    "config-schema > ankusa.schema.json",
    "config-reference > configuration.md",
    "completions bash > ~/.local/share/bash-completion/completions/ankusa",
    "version",
];

/// Adds the examples to every subcommand of `command`, whose own words are `path`.
pub(super) fn add(command: Command, path: &str) -> Command {
    command.mut_subcommands(|command| {
        let path = format!("{path}{} ", command.get_name());
        let own = EXAMPLES
            .iter()
            .filter(|example| format!("{example} ").starts_with(&path));
        let help = own.fold("Examples:".to_owned(), |help, example| {
            help + "\n" + &continued(example)
        });
        if command.is_hide_set() {
            command
        } else {
            add(command.after_help(help), &path)
        }
    })
}

/// The columns that the parts of the help with a fixed layout may take.
pub(super) const WIDTH: usize = 80;

/// Breaks an example before its options, with backslashes, so that it can be pasted.
fn continued(example: &str) -> String {
    let mut lines = vec!["  ankusa".to_owned()];
    for (index, part) in example.split(" --").enumerate() {
        let dashes = if index == 0 { "" } else { "--" };
        let part = format!(" {dashes}{part}");
        match lines
            .last_mut()
            .filter(|line| line.len() + part.len() + 2 <= WIDTH)
        {
            Some(line) => *line += &part,
            None => lines.push(format!("   {part}")),
        }
    }
    lines.join(" \\\n")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::parser;

    #[test]
    fn every_help_page_has_an_example_that_parses() {
        fn check(command: &Command) {
            assert!(
                command
                    .get_after_help()
                    .unwrap()
                    .to_string()
                    .contains("\n  ankusa "),
                "{command}"
            );
            command
                .get_subcommands()
                .filter(|command| !command.is_hide_set())
                .for_each(check);
        }
        check(&parser());
        for example in EXAMPLES {
            let words = example.split(' ').take_while(|word| *word != ">");
            let mut args = ["ankusa"]
                .into_iter()
                .chain(words)
                .map(Into::into)
                .collect();
            crate::joined_names::parse(&mut args).expect(example);
        }
    }

    #[test]
    fn the_examples_and_the_list_of_commands_fit_80_columns() {
        let help = parser().term_width(WIDTH).render_help().to_string();
        for text in EXAMPLES
            .iter()
            .map(|example| continued(example))
            .chain([help])
        {
            assert!(text.lines().all(|line| line.len() <= WIDTH), "{text}");
        }
    }
}
