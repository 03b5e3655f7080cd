//! Checks the `about` sections, and generates the table in `docs/reference/providers.md`.

#![allow(clippy::unwrap_used)]

use super::*;

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/reference/providers.md"
);
const HEAD: &str = "| Preset | Keys | Event type | Timeout | Retries | Not retried | Answers | Checked with |\n|---|---|---|---|---|---|---|---|\n";

fn table_row(name: &str) -> String {
    let event = match event_type(name) {
        Some(("header", header)) => format!("header `{header}`"),
        Some((_, path)) => format!("`{path}`"),
        None => {
            let parts = [name, "event_type", "parts"]
                .into_iter()
                .try_fold(&*PRESETS, member);
            parts.map_or("", |_| "several fields").into()
        }
    };
    let labels = [
        ("decisions", "Decisions"),
        ("replies", "Replies"),
        ("awaited", "Waits for the first attempt"),
        ("own_url", "Keep on the handler's own URL"),
    ];
    let answers = labels
        .iter()
        .filter_map(|(key, label)| Some(format!("{label}: {}.", about(name, key)?)));
    format!(
        "| `{name}` | `{}` | {event} | {} | {} | {} | {} | {} |\n",
        parameters(name).join("`, `"),
        about(name, "timeout").unwrap_or("?"),
        about(name, "retries").unwrap_or("?"),
        about(name, "final").unwrap_or_default(),
        Vec::from_iter(answers).join(" "),
        about(name, "checked").unwrap(),
    )
}

#[test]
fn every_about_section_is_valid() {
    let problems = tree::parse(include_bytes!("../providers.yml")).1;
    assert!(problems.is_empty(), "{problems:?}");
    assert!(NAMES.is_sorted());
    let keys = [
        "checked",
        "timeout",
        "retries",
        "suspends",
        "replies",
        "headers",
        "single_signature",
        "body_mib",
        "methods",
        "sub_paths",
        "final",
        "single_use_key",
        "decisions",
        "decisions_when",
        "rare_decisions",
        "own_url",
        "reply_timeout",
        "reply_headers",
        "note",
        "awaited",
        "success_when",
        "body",
    ];
    let checks = ["library", "code", "documentation", "third parties"];
    for (name, _, preset) in members(&PRESETS) {
        for (key, ..) in members(member(preset, "about").unwrap()) {
            assert!(keys.contains(&key.as_str()), "{name}: {key}");
        }
        assert!(checks.contains(&about(name, "checked").unwrap()), "{name}");
        let has = |key| about(name, key).is_some();
        assert_eq!(has("decisions"), has("decisions_when"), "{name}");
        // A sink gets `reply_timeout_ms` and `reply_headers` only together with `decisions`.
        assert!(
            has("decisions") || !(has("replies") || has("reply_headers")),
            "{name}"
        );
        assert_eq!(body_mib(name).is_some(), has("body_mib"), "{name}");
        let facts = facts(name);
        assert_eq!(
            facts.timeout_ms.is_some(),
            about(name, "timeout").is_some(),
            "{name}"
        );
        assert_eq!(
            facts.retries != Retries::Unknown,
            about(name, "retries").is_some(),
            "{name}"
        );
    }
}

#[test]
fn the_reference_has_the_current_table() {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let (introduction, _) = page.split_once("| Preset |").unwrap();
    let rows = String::from_iter(NAMES.iter().copied().map(table_row));
    let current = format!("{introduction}{HEAD}{rows}");
    if std::env::var_os("UPDATE_PROVIDERS").is_some() {
        return std::fs::write(PAGE, current).unwrap();
    }
    assert!(
        page == current,
        "run UPDATE_PROVIDERS=1 drills/test config providers::table"
    );
}
