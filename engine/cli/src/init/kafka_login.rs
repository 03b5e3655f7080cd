//! TLS and a login for Kafka, which the intake log and a sink share.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use ankusa_config::managed::as_written;
use clap::Args;
use serde_json::{Map, Value, json};

use super::file::{Values, quoted};
use super::secrets::{Secrets, reference, require, variable};
use super::{InitError, changes};

const HEADING: &str = "TLS and login for Kafka";
const PASSWORD: &str = "KAFKA_PASSWORD";

#[derive(Clone, Debug, Default, Args)]
pub(super) struct LoginArgs {
    /// Use TLS; --ssl-ca and --ssl-cert imply it
    #[arg(long, help_heading = HEADING)]
    ssl: bool,
    /// PEM file of trusted CA certificates [default: the system's]
    #[arg(long, help_heading = HEADING, value_name = "FILE")]
    ssl_ca: Option<PathBuf>,
    /// PEM file of the client certificate
    #[arg(long, help_heading = HEADING, value_name = "FILE", requires = "ssl_key")]
    ssl_cert: Option<PathBuf>,
    /// PEM file of the client's key
    #[arg(long, help_heading = HEADING, value_name = "FILE", requires = "ssl_cert")]
    ssl_key: Option<PathBuf>,
    /// Log in with this mechanism. The password comes from $KAFKA_PASSWORD or a prompt
    #[arg(long, help_heading = HEADING, value_name = "MECHANISM", requires = "sasl_username")]
    #[arg(value_parser = ["plain", "scram_sha_256", "scram_sha_512"])]
    sasl: Option<String>,
    /// The user name of the login
    #[arg(long, help_heading = HEADING, value_name = "NAME", requires = "sasl")]
    sasl_username: Option<String>,
}

#[derive(Default)]
pub(crate) struct Login {
    /// The settings `ssl` and `sasl`, each as one line of YAML without indentation.
    pub(super) lines: Vec<String>,
    /// By the path of each TLS file in `lines`, the path that the command was given. Both are YAML strings.
    originals: BTreeMap<String, String>,
}

impl Login {
    /// From settings as the file has them.
    pub(super) fn of(settings: &Map<String, Value>) -> Login {
        Login {
            lines: Vec::from_iter(
                settings
                    .iter()
                    .map(|(key, value)| format!("{key}: {value}")),
            ),
            originals: BTreeMap::new(),
        }
    }

    /// The settings as the file has them.
    pub(super) fn settings(&self) -> Result<Map<String, Value>, InitError> {
        if self.lines.is_empty() {
            return Ok(Map::new());
        }
        match as_written(&self.lines.join("\n")) {
            Some(Value::Object(settings)) => Ok(settings),
            _ => Err(InitError::Layout("sinks")),
        }
    }

    /// A configuration that can be checked before the copies of the TLS files are written.
    pub(crate) fn with_original_files(&self, yaml: &str) -> String {
        let paths = self.originals.iter();
        paths.fold(yaml.into(), |text, (copy, original)| {
            text.replace(copy, original)
        })
    }
}

impl LoginArgs {
    pub(super) fn is_given(&self) -> bool {
        self.ssl || self.ssl_ca.is_some() || self.ssl_cert.is_some() || self.sasl.is_some()
    }

    /// The variable that a file with [`Values::Environment`] needs.
    pub(super) fn variable(&self) -> Option<&'static str> {
        self.sasl.as_ref().map(|_| PASSWORD)
    }

    /// The settings for a sink of a managed source, which holds the password itself and cannot refer to files.
    pub(super) fn for_managed(&self) -> Result<Map<String, Value>, InitError> {
        if self.ssl_ca.is_some() || self.ssl_cert.is_some() {
            return Err(InitError::ManagedTlsFile);
        }
        let mut settings = Map::new();
        if self.ssl {
            settings.insert("ssl".into(), true.into());
        }
        if let Some((mechanism, name)) = self.sasl.as_ref().zip(self.sasl_username.as_ref()) {
            let login =
                json!({ "mechanism": mechanism, "username": name, "password": password()? });
            settings.insert("sasl".into(), login);
        }
        Ok(settings)
    }

    /// New files are named after `base`. `has_brokers` says whether anything would use the result.
    pub(super) fn resolve(
        &self,
        has_brokers: bool,
        base: &Path,
        values: Values,
        secrets: &mut Secrets,
    ) -> Result<Login, InitError> {
        if self.is_given() && !has_brokers {
            return Err(InitError::LoginWithoutKafka);
        }
        let mut files = Vec::new();
        let mut originals = BTreeMap::new();
        for (key, given) in [
            ("ca", &self.ssl_ca),
            ("cert", &self.ssl_cert),
            ("key", &self.ssl_key),
        ] {
            let Some(given) = given else { continue };
            let pem = read_pem(given)?;
            // The service can read only its own directory, and a replacement host gets only the files there.
            let path = match values {
                Values::Environment => given.clone(),
                Values::Files => secrets.add_unused(base, &format!("kafka-{key}"), pem.trim_end()),
            };
            let path = path_literal(&path)?;
            files.push(format!("{key}: {path}"));
            originals.insert(path, path_literal(given)?);
        }
        let mut lines = Vec::new();
        if !files.is_empty() {
            lines.push(format!("ssl: {{ {} }}", files.join(", ")));
        } else if self.ssl {
            lines.push("ssl: true".into());
        }
        if let Some((mechanism, name)) = self.sasl.as_ref().zip(self.sasl_username.as_ref()) {
            let password = match values {
                Values::Environment => quoted(&format!("${{{PASSWORD}}}")),
                Values::Files => {
                    reference(&secrets.add_unused(base, "kafka-password", &password()?))?
                }
            };
            lines.push(format!(
                "sasl: {{ mechanism: {mechanism}, username: {}, password: {password} }}",
                literal(name)
            ));
        }
        Ok(Login { lines, originals })
    }
}

fn password() -> Result<String, InitError> {
    variable(PASSWORD).map_or_else(|| require(PASSWORD), Ok)
}

fn literal(text: &str) -> String {
    quoted(&text.replace("${", "$${"))
}

fn path_literal(path: &Path) -> Result<String, InitError> {
    let absolute = std::path::absolute(path)?;
    absolute
        .to_str()
        .map(literal)
        .ok_or_else(|| InitError::Path(path.into()))
}

fn read_pem(path: &Path) -> Result<String, InitError> {
    match changes::read(path) {
        Ok(Some(text)) if text.contains("-----BEGIN ") => Ok(text),
        Ok(None) => Err(InitError::Read(path.into(), io::ErrorKind::NotFound.into())),
        Ok(Some(_)) => Err(InitError::NotPem(path.into())),
        Err(InitError::Read(path, error)) if error.kind() == io::ErrorKind::InvalidData => {
            Err(InitError::NotPem(path))
        }
        Err(error) => Err(error),
    }
}
