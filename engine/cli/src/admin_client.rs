//! The client with which commands call the admin API of the running node.
//!
//! Each call blocks, uses its own connection, and has time and size limits. It finds the node through
//! `--url`, or `admin.ip` and `admin.port`. Proxy variables and redirects are ignored, so the token goes
//! only to that address.

use std::io;
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use ankusa_api::Error as ErrorBody;
use ankusa_config::client::Client;
use ankusa_config::{AdminConfig, Config};
use ankusa_operations::test_hook::transport::{self, local_address};
use ankusa_runtime::http_client::{self, CONNECT_TIMEOUT, ExchangeError};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::output::{block, escape};
use super::scope;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: u64 = 128 << 20;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    /// The connection was refused or timed out.
    #[error(
        "cannot connect to the node at {0}: {1} (check that it is running, and --url or admin.ip and \
         admin.port; the port is also closed while a node restores a backup, or waits for another host with its ID)"
    )]
    Unreachable(String, io::Error),
    #[error(
        "cannot verify the node at {0}: {1}. A command trusts the CA certificates of the system, or those in SSL_CERT_FILE"
    )]
    Certificate(String, String),
    #[error(
        "{0} is not the admin API. --url takes the admin port (by default 4002), not the ingest port, and no path such as /console/"
    )]
    NotAdmin(String),
    /// The connection broke.
    #[error("the node at {0} did not answer: {1}")]
    Broken(String, io::Error),
    /// The response is not valid HTTP or JSON.
    #[error("invalid response from {0}: {1}")]
    Invalid(String, &'static str),
    /// A member of the response has another type than this release expects.
    #[error("invalid response from the node: {}", escape(&.0.to_string()))]
    Shape(#[from] serde_json::Error),
    /// The node returned an error status.
    #[error("the node answered {status}{}", code.as_deref().map(|code| explain(code, detail.as_deref())).unwrap_or_default())]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The error code.
        code: Option<String>,
        /// The parameter and the cause that the error names.
        detail: Option<String>,
    },
}

impl CallError {}

/// An error code of the admin API, with the next step where there is a usual one.
fn explain(code: &str, detail: Option<&str>) -> String {
    let next = match code {
        "unauthorized" if detail.is_none() => {
            "; pass the node's configuration with --config, or a token with --token or ANKUSA_CLIENT_TOKEN"
        }
        "backup_disabled" => "; set backup.enabled and backup.store, and restart the node",
        "unknown_source" | "unknown_sink" => "; `ankusa status` lists the configured names",
        "read_only" => "; admin.read_token and the role viewer only read",
        "forbidden_host" => {
            "; a node without admin.token answers only to an IP address or localhost"
        }
        "tenant_required" => "; add --tenant",
        "archive_disabled" => "; the node has no archive.store",
        "history_disabled" => "; change these settings and restart the node",
        "wal_disabled" => "; a node with `wal.type: none` stores no hooks",
        "too_many_replays" => "; cancel one of those in `ankusa replay list`",
        "replay_ended" => "; start a new replay",
        "busy" => "; another admin action is running, so try again",
        "starting" | "core_unavailable" | "store_unavailable" => {
            "; check `ankusa status` and try again"
        }
        "unknown_node" => "; `ankusa node list` shows the ids",
        "settings_forked" => "; run `ankusa node rejoin`",
        "unknown_key" => "; the node may be older than this command",
        _ => "",
    };
    let detail = match detail {
        // It has one line for each error in the file.
        Some(detail) if code == "reload_refused" => format!("\n{}", block(detail.as_bytes())),
        Some(detail) => format!(" ({})", escape(detail)),
        None => String::new(),
    };
    format!(": {}{detail}{next}", code.escape_default())
}

/// The body of a 2xx response. It dereferences to the members that this release knows.
pub(super) struct Response<T> {
    /// The body as the node sent it, including unknown members. `--json` prints this.
    pub json: Value,
    pub body: T,
}

impl<T> std::ops::Deref for Response<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.body
    }
}

impl<T: DeserializeOwned> Response<T> {
    /// Treats null like a missing member, because another release may allow null where this one
    /// does not.
    pub(super) fn parse(json: Value) -> Result<Response<T>, CallError> {
        let body = serde_json::from_value(without_nulls(&json))?;
        Ok(Response { json, body })
    }
}

/// A copy without the members that are null, at any depth.
pub(super) fn without_nulls(json: &Value) -> Value {
    match json {
        Value::Array(items) => items.iter().map(without_nulls).collect(),
        Value::Object(members) => {
            let set = members.iter().filter(|(_, value)| !value.is_null());
            set.map(|(name, value)| (name, without_nulls(value)))
                .collect()
        }
        other => other.clone(),
    }
}

/// The admin port to call.
#[derive(Clone, Copy)]
pub(super) struct Port<'a> {
    admin: &'a AdminConfig,
    client: Option<&'a Client>,
    /// The certificate that the node must present, if the port has TLS.
    certificate: Option<&'a Path>,
    /// Whether the request covers the fleet, unless `--node` is given.
    is_scoped: bool,
}

impl<'a> From<&'a AdminConfig> for Port<'a> {
    fn from(admin: &'a AdminConfig) -> Port<'a> {
        Port {
            admin,
            client: None,
            certificate: None,
            is_scoped: false,
        }
    }
}

impl<'a> From<&'a Config> for Port<'a> {
    fn from(config: &'a Config) -> Port<'a> {
        Port {
            admin: &config.admin,
            client: Some(config.client()),
            certificate: config.sharing.admin_tls.as_ref().map(|tls| &*tls.cert),
            is_scoped: true,
        }
    }
}

/// Sends a request for one node, and returns the body of a 2xx response.
pub(super) fn call<T: DeserializeOwned>(
    config: &Config,
    method: &str,
    path: &str,
    body: Option<&Value>,
) -> Result<Response<T>, CallError> {
    let port = Port {
        is_scoped: false,
        ..config.into()
    };
    Response::parse(call_json(port, method, path, body)?)
}

pub(super) fn call_json<'a>(
    port: impl Into<Port<'a>>,
    method: &str,
    path: &str,
    body: Option<&Value>,
) -> Result<Value, CallError> {
    let Port {
        admin,
        client,
        certificate,
        is_scoped,
    } = port.into();
    let (address, url) = (
        local_address(admin.ip, admin.port),
        client.and_then(Client::base),
    );
    let to = url.clone().unwrap_or_else(|| address.to_string());
    let token = client.and_then(|client| client.token.as_ref());
    let mut headers = vec![
        ("x-ankusa-api", "native".to_owned()),
        ("accept", "application/json".into()),
    ];
    headers.extend(
        token
            .or(admin.token.as_ref())
            .map(|token| ("authorization", format!("Bearer {}", token.expose_str()))),
    );
    headers.extend(body.map(|_| ("content-type", "application/json".into())));
    headers.extend((is_scoped && scope::is_fleet()).then(|| ("x-ankusa-scope", "fleet".into())));
    let (path, body) = (scope::target(path), body.map(Value::to_string));
    let (status, bytes) = match (url, certificate) {
        (Some(_), _) => match send(&to, method, &path, &headers, body)? {
            // Every release has this route.
            (404, _) if matches!(send(&to, "GET", "/v1/config", &headers, None), Ok((404, _))) => {
                return Err(CallError::NotAdmin(to));
            }
            response => response,
        },
        (None, None) => send(&format!("http://{to}"), method, &path, &headers, body)?,
        (None, Some(certificate)) => {
            let stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT);
            let stream = stream.map_err(|error| CallError::Unreachable(to.clone(), error))?;
            headers.push(("host", to.clone()));
            let request =
                transport::encode(method, &path, headers, body.unwrap_or_default().as_bytes());
            let sent =
                transport::exchange_pinned(stream, certificate, &request, RESPONSE_BYTES_MAX);
            let (status, text) = sent.map_err(|error| CallError::Broken(to.clone(), error))?;
            (status, text.into_bytes())
        }
    };
    let json = serde_json::from_slice::<Value>(&bytes);
    json.iter().for_each(scope::note);
    match (status, json) {
        (200..=299, Ok(value)) => Ok(value),
        (200..=299, Err(_)) if bytes.is_empty() => Ok(Value::Object(Default::default())),
        (200..=299, Err(_)) => Err(CallError::Invalid(to, "it is not JSON, or it is truncated")),
        (status, body) => {
            let body = Response::<ErrorBody>::parse(body.unwrap_or_default());
            let body = body.map(|response| response.body).unwrap_or_default();
            Err(CallError::Refused {
                status,
                code: Some(body.error).filter(|code| !code.is_empty()),
                detail: match (
                    body.key.filter(|_| body.message.is_none()),
                    body.reason.or(body.message),
                ) {
                    (Some(key), Some(reason)) => Some(format!("{key}: {reason}")),
                    (key, reason) => key.or(reason),
                },
            })
        }
    }
}

/// Verifies an https server with the system's certificates, or those in `SSL_CERT_FILE`.
fn send(
    base: &str,
    method: &str,
    path: &str,
    headers: &[(&str, String)],
    body: Option<String>,
) -> Result<(u16, Vec<u8>), CallError> {
    let to = base.strip_prefix("http://").unwrap_or(base).to_owned();
    let mut request = http::Request::builder()
        .method(method)
        .uri(format!("{base}{path}"));
    for (name, value) in headers {
        request = request.header(*name, value);
    }
    let request = request
        .body(body.unwrap_or_default())
        .map_err(|error| CallError::Broken(to.clone(), io::Error::other(error)))?;
    let response = http_client::exchange(request, RESPONSE_TIMEOUT, RESPONSE_BYTES_MAX);
    response.map_err(|error| match error {
        ExchangeError::Untrusted(cause) => CallError::Certificate(to, cause),
        ExchangeError::Connect(cause) => CallError::Unreachable(to, io::Error::other(cause)),
        ExchangeError::NotHttp => CallError::Invalid(to, "it is not HTTP"),
        error => CallError::Broken(to, io::Error::other(error)),
    })
}
