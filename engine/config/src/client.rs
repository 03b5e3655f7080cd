//! The node that a command calls, and its token. No node reads these settings.

use std::path::Path;

use serde_json::{Map, Value};

use super::load::{build_where, load_parts};
use super::tree::FILE_BYTES_MAX;
use super::{Config, ConfigError, Env, Origin, Problem, Secret, SinkUrl};

pub const URL_VARIABLE: &str = "ANKUSA_ADMIN_URL";
pub const TOKEN_VARIABLE: &str = "ANKUSA_CLIENT_TOKEN";

/// The commands that need only the admin API.
pub const COMMANDS: [&str; 13] = [
    "console",
    "status",
    "report",
    "hook",
    "dlq",
    "replay",
    "sink",
    "quarantine",
    "source",
    "node",
    "send",
    "reload",
    "backup now",
];

/// Whether the words after `ankusa` start with one of [`COMMANDS`].
pub(super) fn calls_node(line: &str) -> bool {
    COMMANDS.iter().any(|command| line.starts_with(command))
}

/// Loads the settings for a command that only calls the admin API. The result may lack the file's sources, because
/// thousands of them take far longer to load than the call.
pub fn load(file: Option<&Path>, env: &Env) -> Result<Config, ConfigError> {
    // Only the whole file gives an error its line, and resolves an alias whose anchor is in a source.
    file.and_then(|file| load_without_sources(file, env))
        .map_or_else(|| load_parts(file, env, &["admin"]), Ok)
}

fn load_without_sources(file: &Path, env: &Env) -> Option<Config> {
    // A pipe cannot be read a second time.
    let facts = file.metadata().ok().filter(std::fs::Metadata::is_file)?;
    let text = (facts.len() <= FILE_BYTES_MAX as u64).then(|| std::fs::read_to_string(file))?;
    let text = without_sources(&text.ok()?);
    let counts = |problem: &Problem| env.client.needs(problem);
    let loaded = build_where(text.as_bytes(), Origin::File(file.into()), env, &counts);
    Some(loaded.ok()?.config)
}

/// Empties the top-level key `sources` of a JSON object, or of YAML in block style, without parsing it as YAML.
fn without_sources(text: &str) -> String {
    if let Ok(mut object) = serde_json::from_str::<Map<String, Value>>(text) {
        object.insert("sources".into(), Map::new().into());
        return Value::from(object).to_string();
    }
    let mut is_in_sources = false;
    let keep = |line| {
        // Only the next top-level key starts in the first column.
        if str::starts_with(line, [' ', '#', '\r', '\n']) {
            return (!is_in_sources).then_some(line);
        }
        is_in_sources = line.starts_with("sources:");
        Some(if is_in_sources { "sources: {}\n" } else { line })
    };
    text.split_inclusive('\n').filter_map(keep).collect()
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Client {
    /// Replaces `admin.ip`, `admin.port` and `admin.tls`.
    pub url: Option<SinkUrl>,
    /// Is sent in place of `admin.token`.
    pub token: Option<Secret>,
    /// Whether the command runs under `sudo`.
    pub has_sudo: bool,
    /// Whether the user's next command reads `./ankusa.yml` without `--config`.
    pub finds_local_file: bool,
}

impl Client {
    /// The URL, without a trailing slash.
    pub fn base(&self) -> Option<String> {
        self.url
            .as_ref()
            .map(|url| url.origin() + url.path_and_query.trim_end_matches('/'))
    }

    /// Whether a problem keeps the command from calling the admin API.
    pub(super) fn needs(&self, problem: &Problem) -> bool {
        let area = problem.path.split('.').next().unwrap_or_default();
        matches!(area, "" | "admin") && !self.ignores(problem)
    }

    /// Whether a problem is in a credential that the command does not send.
    pub(super) fn ignores(&self, problem: &Problem) -> bool {
        let key = problem
            .path
            .strip_prefix("admin.")
            .and_then(|rest| rest.split('.').next());
        match key {
            Some("credentials" | "oidc") => true,
            Some("token" | "read_token") => self.token.is_some(),
            _ => false,
        }
    }

    pub(super) fn apply(&self, config: &mut Config) {
        if self.url.is_some() && config.origin == Origin::Tryout {
            config.sources.clear();
        }
        config.runtime.client = self.clone();
    }
}

impl Config {
    pub fn client(&self) -> &Client {
        &self.runtime.client
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_command_loads_the_sources_only_if_the_admin_settings_need_them() {
        const SOURCE: &str = "{ verify: none, sinks: [{ type: log }] }";
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ankusa.yml");
        let load_text = |text: &str| {
            std::fs::write(&file, text).unwrap();
            load(Some(&file), &Env::default())
        };
        for (text, sources) in [
            (format!("admin:\n  port: 77\nsources:\n  a: {SOURCE}\n"), 0),
            (
                format!(
                    "sources: # all\r\n  a: {SOURCE}\r\n\r\n# b\r\n  b: {SOURCE}\r\nadmin:\r\n  port: 77"
                ),
                0,
            ),
            (
                r#"{"sources":{"a":{"verify":"none"}},"admin":{"port":77}}"#.into(),
                0,
            ),
            (
                format!("{{ sources: {{ a: {SOURCE} }}, admin: {{ port: 77 }} }}"),
                1,
            ),
            (
                "sources:\n  a: { tenant: &n 77, verify: none }\nadmin: { port: *n }".into(),
                1,
            ),
        ] {
            let config = load_text(&text).unwrap();
            assert_eq!(
                (config.admin.port, config.sources.len()),
                (77, sources),
                "{text}"
            );
        }
        let error =
            load_text(&format!("sources:\n  a: {SOURCE}\nadmin: {{ port: x }}")).unwrap_err();
        assert!(error.to_string().contains(":3:"), "{error}");
    }
}
