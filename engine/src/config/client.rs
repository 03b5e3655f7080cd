//! The node that a command calls, and its token. No node reads these settings.

use super::{Config, Origin, Problem, Secret, SinkUrl};

pub(crate) const URL_VARIABLE: &str = "ANKUSA_ADMIN_URL";
pub(crate) const TOKEN_VARIABLE: &str = "ANKUSA_CLIENT_TOKEN";

/// The commands that need only the admin API.
pub(crate) const COMMANDS: [&str; 13] = [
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

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Client {
    /// Replaces `admin.ip`, `admin.port` and `admin.tls`.
    pub(crate) url: Option<SinkUrl>,
    /// Is sent in place of `admin.token`.
    pub(crate) token: Option<Secret>,
    /// Whether the command runs under `sudo`.
    pub(crate) has_sudo: bool,
    /// Whether the user's next command reads `./ankusa.yml` without `--config`.
    pub(crate) finds_local_file: bool,
}

impl Client {
    /// The URL, without a trailing slash.
    pub(crate) fn base(&self) -> Option<String> {
        self.url
            .as_ref()
            .map(|url| url.origin() + url.path_and_query.trim_end_matches('/'))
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
        config.extensions_mut().client = self.clone();
    }
}

impl Config {
    pub(crate) fn client(&self) -> &Client {
        &self.extensions().client
    }
}
