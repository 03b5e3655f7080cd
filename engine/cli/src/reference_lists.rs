//! Generates the lists of metrics and commands in `docs/reference`. Each is the end of its page.
#![allow(clippy::unwrap_used)]

use ankusa_harness::manual::check_generated;
use ankusa_runtime::metrics::{Family, Kind, LabelSet, Metric, PEER_FAMILIES, STATUS_FAMILIES};

fn describe_metric(family: &Family) -> String {
    let label = |label: &LabelSet| match label {
        LabelSet::Words(name, values) => format!("`{name}` (`{}`)", values.join("`, `")),
        LabelSet::Sources => "`source_id`".into(),
        LabelSet::Sinks => "`sink`".into(),
        LabelSet::SourceSinks => "`source_id`, `sink`".into(),
    };
    let mut labels = Vec::from_iter(family.labels.iter().map(label));
    if matches!(family.kind, Kind::GaugePerCore(_) | Kind::CounterPerCore) {
        labels.push("`core`".into());
    }
    let mut line = format!("- `{}`: {}", family.name, family.help);
    if matches!(family.kind, Kind::Histogram(_)) {
        line += " Histogram.";
    }
    if !labels.is_empty() {
        line += &format!(" By {}.", labels.join(", "));
    }
    line
}

#[test]
fn the_reference_lists_every_metric() {
    let mut families = Vec::from_iter(Metric::ALL.iter().copied().map(Metric::family));
    families.sort_by_key(|family| family.name);
    let (dual, general): (Vec<_>, Vec<_>) = families
        .into_iter()
        .partition(|family| family.only_with_intake);
    let mut lines = vec!["\n## Problems and tenants\n".to_owned()];
    lines.extend(STATUS_FAMILIES.map(|(name, _, help)| format!("- `{name}`: {help}")));
    lines.push("\n## Every node\n".into());
    lines.extend(general.into_iter().map(describe_metric));
    lines.push("\n## Dual mode\n".into());
    lines.extend(dual.into_iter().map(describe_metric));
    lines.push("\n## Other nodes\n".into());
    lines.extend(PEER_FAMILIES.map(|(name, help)| format!("- `{name}`: {help}")));
    check_generated("metrics.md", &lines);
}

fn describe_commands(parent: &clap::Command, prefix: &str, lines: &mut Vec<String>) {
    for command in parent
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
    {
        let name = format!("{prefix}{}", command.get_name());
        if command.has_subcommands() {
            describe_commands(command, &format!("{name} "), lines);
        } else {
            lines.push(format!("- `{name}`: {}", command.get_about().unwrap()));
        }
    }
}

#[test]
fn the_reference_lists_every_command() {
    let mut lines = Vec::new();
    describe_commands(&super::parser(), "", &mut lines);
    lines.sort();
    check_generated("commands.md", &lines);
}
