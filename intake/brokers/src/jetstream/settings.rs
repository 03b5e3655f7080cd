//! Connection settings and subject names of the JetStream adapter. Used at boot and on the client
//! thread.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use ankusa_intake::verify::Expected;
use async_nats::ConnectOptions;

/// How to reach the stream.
#[derive(Clone)]
pub struct JetstreamSettings {
    /// Server URLs, `nats://host:port` or `tls://host:port`.
    pub servers: Vec<String>,
    /// The stream name.
    pub stream: String,
    /// `intake.fleet`, a part of the subject.
    pub fleet: String,
    /// `intake.node_id`, the last part of the subject.
    pub node: String,
    /// `intake.publish_timeout_ms`.
    pub publish_timeout: Duration,
    /// Credentials, if the servers require them.
    pub auth: Option<Auth>,
    /// If set, TLS is required whatever the URL scheme.
    pub tls: Option<Tls>,
}

/// How the client authenticates.
#[derive(Clone)]
pub enum Auth {
    /// The contents of a `.creds` file (user JWT and seed), or an NKey user seed alone.
    Credentials(String),
    /// A user name and its password.
    Password(String, String),
    /// A token.
    Token(String),
}

/// PEM files for TLS. They are read again for every new connection.
#[derive(Clone, Default)]
pub struct Tls {
    /// Trusted CA certificates. `None` uses the system's.
    pub ca: Option<PathBuf>,
    /// The client certificate with its chain, and its private key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// Why the adapter cannot start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The credentials do not parse. The parser's message is left out because it may quote them.
    #[error(
        "intake.jetstream.credentials must be the contents of a .creds file or an NKey user seed"
    )]
    Credentials,
    /// A TLS file cannot be read.
    #[error("intake.jetstream.tls: cannot read {}: {}", .0.display(), .1)]
    TlsFile(PathBuf, io::Error),
    /// The client thread or its runtime cannot be created.
    #[error("cannot start the NATS client thread: {0}")]
    Thread(io::Error),
}

/// Length of an encoded NKey seed.
const SEED_CHARS: usize = 58;
/// Leaves time to replace a lost host, which the shortest allowed `max_age` may not.
const SUGGESTED_MAX_AGE_HOURS: u64 = 48;

impl JetstreamSettings {
    /// The `nats` command that creates a stream with the required settings.
    pub fn create_command(&self, expected: Expected) -> String {
        self.create_command_with(&self.subject(">"), expected)
    }

    /// The same for a list of subjects, separated by commas.
    pub(super) fn create_command_with(&self, subjects: &str, expected: Expected) -> String {
        let flags = format!(
            "--subjects '{subjects}' --storage file --replicas 3 --retention limits --discard new {} --defaults",
            max_age_flag(expected),
        );
        self.command("add", &flags)
    }

    pub(super) fn command(&self, verb: &str, flags: &str) -> String {
        let servers = self.servers.join(",");
        format!(
            "nats --server {servers} stream {verb} {} {flags}",
            self.stream
        )
    }

    /// The subject that holds the records of `node`.
    pub(super) fn subject(&self, node: &str) -> String {
        format!("ankusa.intake.{}.{node}", self.fleet)
    }

    /// Finds the errors that no reconnect can cure.
    pub(super) fn check(&self) -> Result<(), OpenError> {
        if let Some(tls) = &self.tls {
            let identity = tls.identity.iter().flat_map(|(chain, key)| [chain, key]);
            for file in tls.ca.iter().chain(identity) {
                std::fs::File::open(file).map_err(|e| OpenError::TlsFile(file.clone(), e))?;
            }
        }
        self.connect_options().map(drop)
    }

    pub(super) fn connect_options(&self) -> Result<ConnectOptions, OpenError> {
        let mut options = match self.auth.clone() {
            None => ConnectOptions::new(),
            Some(Auth::Password(user, password)) => {
                ConnectOptions::with_user_and_password(user, password)
            }
            Some(Auth::Token(token)) => ConnectOptions::with_token(token),
            Some(Auth::Credentials(text)) => match text.trim() {
                seed if seed.starts_with("SU") && seed.len() == SEED_CHARS => {
                    ConnectOptions::with_nkey(seed.to_owned())
                }
                // The parser needs a final newline, which a secret read from a file has lost.
                creds => ConnectOptions::with_credentials(&format!("{creds}\n"))
                    .map_err(|_| OpenError::Credentials)?,
            },
        };
        // With its own TLS settings, the library refuses a server without TLS.
        if self.tls.is_some() || self.servers.iter().any(|url| url.starts_with("tls://")) {
            let Tls { ca, identity } = self.tls.clone().unwrap_or_default();
            let tls =
                ankusa_net::client::tls_from_files(ca, identity).map_err(OpenError::Thread)?;
            options = options.require_tls(true).tls_client_config(tls);
        }
        Ok(options
            .name(format!("ankusa-{}", self.node))
            // The client leaves a silent server after three intervals. That must be longer than a
            // publish may take, because a ping waits behind a large record.
            .ping_interval((self.publish_timeout / 2).max(Duration::from_secs(1)))
            .connection_timeout(Duration::from_secs(3))
            .reconnect_delay_callback(|attempt| Duration::from_millis(50 * attempt.min(20) as u64)))
    }
}

/// The shortest allowed `max_age` of the stream: twice `backup.max_age_ms`, rounded up to seconds.
pub(super) fn max_age_s(expected: Expected) -> u64 {
    expected.backup_max_age_ms.div_ceil(500)
}

/// The `--max-age` of a suggested command.
pub(super) fn max_age_flag(expected: Expected) -> String {
    let required_hours = max_age_s(expected).div_ceil(3600);
    format!("--max-age {}h", required_hours.max(SUGGESTED_MAX_AGE_HOURS))
}
