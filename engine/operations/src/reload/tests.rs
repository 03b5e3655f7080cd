#![allow(clippy::unwrap_used)]
use super::*;
use ankusa_config::env_edits;
use ankusa_config::testing::{CANARY, assuming_kafka, every_secret};
use ankusa_cores::body_bytes_held_max;

fn loaded(more: &str) -> Loaded {
    loaded_with_sinks(more, "{ type: log }")
}

fn loaded_with_sinks(more: &str, sinks: &str) -> Loaded {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a.yml");
    let text = format!(
        "{more}\nsources:\n  demo:\n    verify: {{ type: none }}\n    sinks: [ {sinks} ]\n"
    );
    std::fs::write(&file, text).unwrap();
    ankusa_config::load(Some(&file), &Env::default()).unwrap()
}

fn check(old: &str, new: &str) -> (Config, Next) {
    let old = loaded(old).config;
    let next = next(&old, loaded(new), body_bytes_held_max(&old, 1));
    (old, next)
}

#[test]
fn reload_applies_live_keys_and_keeps_those_that_need_a_restart() {
    let (old, next) = check(
        "http: { port: 4100, max_body_bytes: 1000 }\nlog: { level: info, format: text }",
        "http: { port: 4200, max_body_bytes: 2000 }\nlog: { level: debug, format: json }\negress: { allow_http: true }",
    );
    assert_eq!(next.diff.restart, ["log.format", "http.port"]);
    assert!(next.diff.live.contains(&"log.level".to_string()));
    assert!(next.diff.live.contains(&"egress.allow_http".to_string()));
    assert_eq!(next.config.http.port, 4100);
    assert_eq!(next.config.http.max_body_bytes, 2000);
    assert_eq!(next.config.log.format, old.log.format);
    assert!(next.config.egress.allow_http);
    let shown = next.config.effective.iter().find(|e| e.path == "http.port");
    assert_eq!(shown.unwrap().value, 4100);
}

#[test]
fn the_summary_names_an_added_or_removed_sink_once() {
    let summary_of = |old: &str, new: &str| {
        let old = loaded_with_sinks("", old).config;
        let new = loaded_with_sinks("log: { level: debug }", new);
        let next = next(&old, new, body_bytes_held_max(&old, 1));
        let summary = summary(&old, &next.config, &next.diff.live);
        let mut paths = Vec::from_iter(summary.split(", ").map(String::from));
        paths.sort();
        paths
    };
    let one = "{ type: log }";
    let two =
        "{ type: log }, { type: http, url: 'https://app.example/hooks', allow_unsigned: true }";
    let whole = ["log.level", "sources.demo.sinks[1]"];
    assert_eq!(summary_of(one, two), whole);
    assert_eq!(summary_of(two, one), whole);
    assert_eq!(
        summary_of(two, &two.replace("/hooks", "/events")),
        ["log.level", "sources.demo.sinks[1].url"]
    );
}

#[test]
fn changed_connection_limits_are_reported_as_needing_a_restart() {
    let (old, next) = check("", "http: { limits: { head_bytes: 65000 } }");
    assert_eq!(next.diff.restart, ["http.limits.head_bytes"]);
    assert!(next.diff.live.is_empty());
    assert_eq!(next.config.http.limits, old.http.limits);
}

#[test]
fn body_limit_above_the_running_segment_size_needs_a_restart() {
    let large = "http: { max_body_bytes: 60000000 }";
    let small = "wal: { segment_bytes: 32 MiB }";
    let (old, next) = check(
        small,
        &format!("wal: {{ segment_bytes: 128 MiB }}\n{large}"),
    );
    assert_eq!(
        next.diff.restart,
        ["wal.segment_bytes", "http.max_body_bytes"]
    );
    assert!(next.diff.live.is_empty());
    assert_eq!(next.config.http.max_body_bytes, old.http.max_body_bytes);
    let (_, next) = check("", large);
    assert_eq!(next.config.http.max_body_bytes, 60_000_000);
}

/// Otherwise the node accepts a body that the intake log, still with its old limit, rejects permanently.
#[test]
fn body_limit_above_the_running_intake_record_size_needs_a_restart() {
    let dual = |body: &str, record: &str| {
        format!(
            "wal: {{ type: dual }}\nhttp: {{ ip: 127.0.0.1, max_body_bytes: {body} }}\nintake: {{ type: memory, node_id: a, \
             max_record_bytes: {record} }}\nbackup: {{ enabled: true, max_age_ms: 1h, signing_key: sixteen-bytes-or-more, \
             store: {{ type: local, root: /tmp/b }} }}"
        )
    };
    let (old, next) = check(&dual("1 MiB", "2 MiB"), &dual("3 MiB", "4 MiB"));
    assert!(next.diff.restart.contains(&"http.max_body_bytes".into()));
    assert_eq!(next.config.http.max_body_bytes, old.http.max_body_bytes);
    let (_, next) = check(&dual("1 MiB", "4 MiB"), &dual("3 MiB", "4 MiB"));
    assert_eq!(next.config.http.max_body_bytes, 3 << 20);
}

/// A listener buffers its share of `queue.max_bytes`, and at least one body of the size configured at
/// startup. A larger body would always be refused as overload.
#[test]
fn body_limit_above_the_listener_buffer_needs_a_restart() {
    let queue = "queue: { max_bytes: 64 MiB }\nwal: { segment_bytes: 128 MiB }";
    let old = loaded(&format!("{queue}\nhttp: {{ max_body_bytes: 1 MiB }}")).config;
    let larger = format!("{queue}\nhttp: {{ max_body_bytes: 20 MiB }}");
    let held = body_bytes_held_max(&old, 4);
    assert_eq!(held, 16 << 20);
    let four = next(&old, loaded(&larger), held);
    assert_eq!(four.diff.restart, ["http.max_body_bytes"]);
    assert_eq!(four.config.http.max_body_bytes, 1 << 20);
    let two = next(&old, loaded(&larger), body_bytes_held_max(&old, 2));
    assert!(two.diff.restart.is_empty());
    assert_eq!(two.config.http.max_body_bytes, 20 << 20);
}

#[test]
fn a_source_body_limit_that_does_not_fit_waits_for_a_restart() {
    let old = loaded("").config;
    let text = "sources: { demo: { verify: { type: none }, max_body_bytes: 20MiB, sinks: [{ type: log }] } }";
    let new = ankusa_config::load_bytes(text.as_bytes(), "f".as_ref(), &Env::default()).unwrap();
    let deferred = next(&old, new.clone(), 16 << 20);
    assert_eq!(deferred.diff.restart, ["sources.demo.max_body_bytes"]);
    assert_eq!(deferred.config.largest_body(), old.largest_body());
    assert_eq!(next(&old, new, 20 << 20).config.largest_body().0, 20 << 20);
}

#[test]
fn same_file_changes_nothing() {
    let (old, next) = check("", "");
    assert!(next.diff.is_empty());
    assert_eq!(next.config.sources, old.sources);
}

/// A new file may move the admin port to loopback and drop its token, but the port moves only on restart.
#[test]
fn public_admin_port_keeps_its_token_until_a_restart_moves_it_to_loopback() {
    let (_, next) = check(
        "admin: { ip: 0.0.0.0, token: secret-secret-secret-secret-secret }",
        "admin: { ip: 127.0.0.1 }",
    );
    assert!(!next.config.admin.ip.is_loopback());
    assert!(next.config.admin.token.is_some());
    assert!(next.diff.restart.contains(&"admin.token".to_string()));
    let (_, next) = check(
        "admin: { token: secret-secret-secret-secret-secret }",
        "admin: { token: other-other-other-other-other-other }",
    );
    assert_eq!(next.diff.live, ["admin.token"]);
    assert_eq!(
        next.config.admin.token.unwrap().expose_str(),
        "other-other-other-other-other-other"
    );
}

/// The values of a configuration, one per line, without the list of keys from which they were read.
fn lines_of(config: &Config) -> Vec<String> {
    let mut config = config.clone();
    config.effective.clear();
    config.origin = ankusa_config::Origin::Tryout;
    let text = format!("{config:#?}");
    text.lines().map(String::from).collect()
}

/// `merge` keeps whole areas of the old configuration, so a live key in one of them needs a line of its own there.
#[test]
fn a_reload_applies_every_number_and_switch_that_is_marked_as_live() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a.yml");
    let load = |path: &str, value: &serde_json::Value| {
        let mut settings = serde_json::json!({
            "node": { "name": "a" },
            "wal": { "type": "dual" },
            "http": { "ip": "127.0.0.1" },
            "intake": { "type": "memory", "node_id": "a" },
            "backup": { "enabled": true, "max_age_ms": "30d", "signing_key": "a-key-of-some-length", "store": { "type": "local", "root": "/backups" } },
            "archive": { "enabled": true, "store": { "type": "local", "root": "/archive" } },
        });
        *path
            .split('.')
            .fold(&mut settings, |map, name| &mut map[name]) = value.clone();
        std::fs::write(&file, settings.to_string()).unwrap();
        ankusa_config::load(Some(&file), &Env::default())
    };
    let defaults = load("node.name", &"a".into()).unwrap().config;
    let mut checked = 0;
    for entry in defaults.effective.iter().filter(|entry| entry.live) {
        let other = match (entry.value.as_u64(), entry.value.as_bool()) {
            (Some(number), _) => (number + 1).into(),
            (_, Some(is_on)) => (!is_on).into(),
            _ => continue,
        };
        let (Ok(old), Ok(new)) = (load(&entry.path, &entry.value), load(&entry.path, &other))
        else {
            continue;
        };
        let [before, after] = [&old.config, &new.config].map(lines_of);
        let merged = lines_of(&next(&old.config, new, u64::MAX).config);
        assert_eq!(merged.len(), after.len(), "{}", entry.path);
        for ((before, after), merged) in before.iter().zip(&after).zip(&merged) {
            assert!(
                before == after || merged == after,
                "{}: {merged}",
                entry.path
            );
        }
        checked += 1;
    }
    assert!(checked > 20, "{checked}");
}

#[test]
fn a_reload_applies_every_secret_of_an_edited_environment_file_or_names_it() {
    let dir = tempfile::tempdir().unwrap();
    let variables = dir.path().join("env");
    std::fs::write(&variables, format!("S={CANARY}\nT=a\nGONE=a")).unwrap();
    let process = assuming_kafka(Env::of(&[
        (env_edits::VARIABLE, variables.to_str().unwrap()),
        ("S", CANARY),
        ("T", "overridden"),
        ("GONE", "a"),
    ]));
    let mut file = env_edits::EnvFile::of(&process).unwrap();
    let new = CANARY.to_lowercase();
    let edits = format!("S={new}\nT=b\nANKUSA_LOG_LEVEL=debug\nAWS_REGION=b\nUNUSED=b");
    std::fs::write(&variables, edits).unwrap();
    file.refresh().unwrap();
    let restarted = assuming_kafka(Env::of(&[("S", &new)]));
    let mut yaml = every_secret("").replace(CANARY, "${S}");
    for unquoted in ["${S}2", "${S}3", "${S}${S}"] {
        yaml = yaml.replace(unquoted, &format!("'{unquoted}'"));
    }
    let path = dir.path().join("ankusa.yml");
    std::fs::write(&path, yaml).unwrap();
    let mut running = ankusa_config::load(Some(&path), &process).unwrap().config;
    running.runtime.env_file = Some(file);
    let next = read(&running, u64::MAX, &process);
    let reloaded = next.unwrap().config;
    let fresh = ankusa_config::load(Some(&path), &restarted).unwrap().config;
    assert_eq!(reloaded.sources, fresh.sources);
    assert_eq!(reloaded.admin, fresh.admin);
    assert_eq!(reloaded.backup.store, fresh.backup.store);
    let left = Config::diff(&reloaded, &fresh);
    assert!(left.live.is_empty(), "{left:?}");
    let named = &reloaded.runtime.pending_restart.keys;
    assert_eq!(named[..left.restart.len()], left.restart);
    assert_eq!(
        named[left.restart.len()..],
        ["ANKUSA_LOG_LEVEL", "AWS_REGION"]
    );
    assert_eq!(reloaded.backup.signing_key, running.backup.signing_key);
}
