//! `sources.<name>.sinks[]`: where hooks are delivered.
//!
//! Runs at boot and offline.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use super::broker_sinks::BrokerSinkConfig;
use super::delivery::{
    ExchangeRules, STATUS, SinkPacing, SinkTls, StatusRules, SuccessRule, TlsCache,
};
use super::dispatch::DispatchConfig;
use super::handler::HandlerRules;
use super::sink_auth::SinkAuth;
use super::sink_request::RequestRules;
use super::verify::decode_whsec;
use crate::Secret;
use crate::compat::{self, Compat};
use crate::key::{Key, Unit};
use crate::problem::Fault;
use crate::sink_types::{self, types_with};
use crate::text::{self, Rule, Show};
use crate::values::Reader;

/// One entry of `sources.<name>.sinks`.
#[derive(Clone, Debug, PartialEq)]
pub struct SinkConfig {
    /// The sink's name. Together with the tenant and source, it identifies the sink.
    pub name: String,
    /// Whether deliveries to the sink are paused.
    pub paused: bool,
    /// The sink's type and settings.
    pub kind: SinkKind,
    pub auth: Option<SinkAuth>,
    pub request: Option<Arc<RequestRules>>,
    pub exchange: ExchangeRules,
    pub pacing: SinkPacing,
    pub handler: HandlerRules,
}

/// The type of a sink, with its settings.
#[derive(Clone, Debug, PartialEq)]
pub enum SinkKind {
    /// An HTTP endpoint.
    Http(HttpSinkConfig),
    /// A file of newline-delimited JSON.
    File {
        /// The output file, created if missing.
        path: PathBuf,
    },
    /// The node's own log output.
    Log,
    /// A broker, a queue or a database.
    Broker(Box<BrokerSinkConfig>),
}

/// The method of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SinkMethod {
    /// POST.
    Post,
    /// PUT.
    Put,
    /// PATCH.
    Patch,
}

/// The host of a URL.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum UrlHost {
    /// A name, lower case.
    Name(String),
    /// An address.
    Ip(IpAddr),
}

/// The URL of an HTTP sink. It has no user information and no fragment.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct SinkUrl {
    /// Whether the scheme is https.
    pub https: bool,
    /// The host.
    pub host: UrlHost,
    /// The port in the URL, or the scheme's default.
    pub port: u16,
    /// The path, with its query; starts with a slash.
    pub path_and_query: String,
}

impl SinkUrl {
    /// Stands in for a URL whose error has been reported.
    pub(super) fn invalid() -> SinkUrl {
        SinkUrl {
            https: true,
            host: UrlHost::Name(String::new()),
            port: 443,
            path_and_query: "/".into(),
        }
    }

    /// The value of the `Host` header. The scheme's default port is omitted.
    pub fn authority(&self) -> String {
        let host = match &self.host {
            UrlHost::Name(name) => name.clone(),
            UrlHost::Ip(IpAddr::V4(ip)) => ip.to_string(),
            UrlHost::Ip(IpAddr::V6(ip)) => format!("[{ip}]"),
        };
        match (self.https, self.port) {
            (true, 443) | (false, 80) => host,
            (_, port) => format!("{host}:{port}"),
        }
    }

    /// The scheme, host and port. Only these are safe to show, because paths and queries often hold tokens.
    pub fn origin(&self) -> String {
        format!(
            "{}://{}",
            if self.https { "https" } else { "http" },
            self.authority()
        )
    }
}

impl fmt::Debug for SinkUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let more = if self.path_and_query == "/" {
            "/"
        } else {
            "/[REDACTED]"
        };
        write!(f, "{}{more}", self.origin())
    }
}

/// An HTTP sink.
#[derive(Clone, Debug, PartialEq)]
pub struct HttpSinkConfig {
    /// The URL to deliver to.
    pub url: SinkUrl,
    /// The HTTP method.
    pub method: SinkMethod,
    /// The timeout of one attempt.
    pub timeout_ms: u64,
    /// Headers to add; values may be secret.
    pub headers: Vec<(String, Secret)>,
    /// Decoded signing keys, at most eight; empty only with `allow_unsigned` or `sign_as: provider`.
    pub secrets: Vec<Secret>,
    /// Whether deliveries may go unsigned.
    pub allow_unsigned: bool,
    /// Limit on the response body bytes that are read.
    pub max_response_bytes: u64,
}

const HTTP: &[&str] = &["http"];

/// Each sink type checks the URL itself.
static URL: Rule = Rule {
    want: "a URL",
    pattern: "^([A-Za-z]+://|.*\\$\\{)",
    check: |_| Ok(()),
    show: Show::Origin,
};

/// Unlike `headers_from`, `headers` may set `Host`, because no sender chooses the value.
static FIXED_HEADER: Rule = text::rule("a header that a sink may add", "", |name| {
    match is_host(name) {
        true => Ok(()),
        false => (text::SINK_HEADER.check)(name),
    }
});

fn is_host(name: &str) -> bool {
    name.eq_ignore_ascii_case("host")
}

pub(crate) const KEYS: &[Key] = &[
    Key::word("sources.*.sinks.#.type", types_with!("type"), "The sink type. `nats` is another name for `jetstream`.").required().live(),
    Key::text("sources.*.sinks.#.name", &text::NAME, "The sink name, unique within the source. Renaming a sink turns its undelivered hooks into dead letters.").or_computed("the type").live(),
    Key::boolean("sources.*.sinks.#.paused", "Stops deliveries to the sink. Hooks are stored until it is resumed.").or("false").live(),
    Key::text("sources.*.sinks.#.url", &URL, "The http or https URL to deliver to, or the [server's URL](../guides/queues.md) with its credentials.").required().types(types_with!("url")).live(),
    Key::word("sources.*.sinks.#.method", &["post", "put", "patch"], "The HTTP method.").or("post").types(HTTP).live(),
    Key::int("sources.*.sinks.#.timeout_ms", 100, 600_000, Unit::Millis, "Timeout of one attempt. Only an HTTP sink in the configuration file may exceed `dispatch.attempt_timeout_ms`.").or_computed("dispatch.attempt_timeout_ms; 5m for an adopted handler").types(types_with!("timeout_ms")).live(),
    Key::int("sources.*.sinks.#.reply_timeout_ms", 10, super::reply::TIMEOUT_MS_MAX, Unit::Millis, "How long a request waits for this sink's [reply](../guides/consumers.md#replies). If absent, the sink's response is returned only for the default `decisions`.").types(HTTP).live(),
    Key::texts("sources.*.sinks.#.reply_headers", &super::reply::HEADER, "Up to 16 further headers that a reply keeps. With `location`, redirects are returned too.").types(HTTP).live(),
    Key::text("sources.*.sinks.#.decisions", &super::routing::EXPRESSION, "Selects the requests that [only this sink may answer](../guides/consumers.md#decisions). `provider` is the preset's expression, and `none` selects none.").or_computed("provider for a sink with sign_as: provider").types(HTTP).live(),
    Key::boolean("sources.*.sinks.#.adopted", "The sink is a handler that was written for the provider, and may [reject hooks](../guides/consumers.md#rejections) on purpose. It changes [several defaults](../guides/consumers.md#defaults-of-an-adopted-handler).").or_computed("true with sign_as: provider").types(HTTP).live(),
    Key::pairs("sources.*.sinks.#.headers", &FIXED_HEADER, "Headers to add. Their values are never shown. Only a sink in the configuration file may set `Host`.").types(HTTP).live(),
    Key::secrets("sources.*.sinks.#.secret", "The Standard Webhooks secret that deliveries are signed with, or up to 8 of them while they are rotated: base64, optionally prefixed with `whsec_`. Required unless `allow_unsigned`. With `sign_as: provider`, it has the provider's format and defaults to the source's. The consumers of a pull sink authenticate with it.").types(types_with!("secret")).live(),
    Key::boolean("sources.*.sinks.#.allow_unsigned", "Delivers without a signature if no secret is set.").or("false").types(HTTP).live(),
    Key::int("sources.*.sinks.#.max_response_bytes", 0, 16 << 20, Unit::Bytes, "Maximum number of response body bytes to read.").or("65536").types(HTTP).live(),
    Key::texts("sources.*.sinks.#.retry_statuses", &STATUS, "Statuses to retry in addition to the defaults, such as `[403, 404]` or `[4xx]`. By default, all failures except 400, 401, 403, 404, 410, 413 and 422 are retried.").types(HTTP).live(),
    Key::texts("sources.*.sinks.#.permanent_statuses", &STATUS, "Statuses that make the hook a dead letter, in addition to the defaults. In both lists, a single status takes precedence over a class.").types(HTTP).live(),
    Key::text("sources.*.sinks.#.success_when", &super::routing::EXPRESSION, "An [expression](../guides/sinks.md#failures-in-a-2xx-response) over the response's `status`, `body` and `raw`. A 2xx for which it is not true is retried.").types(HTTP).live(),
    Key::int("sources.*.sinks.#.max_retry_after_ms", 0, 3_600_000, Unit::Millis, "The longest pause that a `Retry-After` header causes.").or_computed("3600000").types(HTTP).live(),
    Key::map_or("sources.*.sinks.#.tls", "enabled", "TLS settings. `true` uses the system's CA certificates. The files are read at startup and at every reload.").types(types_with!("tls")).live(),
    Key::boolean("sources.*.sinks.#.tls.enabled", "Whether TLS is required. For an HTTP sink, it must agree with the URL.").or("true").live(),
    Key::text("sources.*.sinks.#.tls.ca", &text::PATH, "PEM file with the CA certificates to trust instead of the system's.").live(),
    Key::text("sources.*.sinks.#.tls.cert", &text::PATH, "PEM file with the client certificate, followed by its intermediates. Requires `key`.").live(),
    Key::text("sources.*.sinks.#.tls.key", &text::PATH, "PEM file with the unencrypted private key of `cert`.").live(),
    Key::text("sources.*.sinks.#.path", &text::PATH, "The output file, created if missing. Relative to the working directory.").required().types(&["file"]).live(),
];

impl SinkConfig {
    /// A sink with the defaults of all other keys.
    pub fn new(name: String, kind: SinkKind) -> SinkConfig {
        SinkConfig {
            name,
            paused: false,
            kind,
            auth: None,
            request: None,
            exchange: ExchangeRules::default(),
            pacing: SinkPacing::default(),
            handler: HandlerRules::default(),
        }
    }

    pub(super) fn read(
        r: &Reader<'_>,
        source: &Reader<'_>,
        verify: &super::VerifyConfig,
        dispatch: &DispatchConfig,
        tls: &mut TlsCache,
    ) -> SinkConfig {
        let kind = r.text("type");
        let known = sink_types::ALL
            .iter()
            .find(|known| known.names.contains(&&*kind));
        let sink = SinkConfig::new(
            r.text_or("name", || kind.clone()),
            known.map_or(SinkKind::Log, |known| (known.read)(r, dispatch)),
        );
        SinkConfig {
            paused: r.boolean("paused"),
            request: RequestRules::read(r, source, verify).map(Arc::new),
            handler: HandlerRules::read(r, source),
            auth: match sink.kind {
                SinkKind::Http(_) => SinkAuth::read(r),
                _ => sink.http_api().and_then(|api| api.auth().cloned()),
            },
            exchange: ExchangeRules {
                tls: sink
                    .request_url()
                    .and_then(|(_, url)| SinkTls::read(r, url, tls)),
                statuses: StatusRules::read(r),
                success: SuccessRule::read(r).map(Arc::new),
                retry_after_ms_max: r.int_opt("max_retry_after_ms"),
            },
            pacing: SinkPacing::read(r),
            ..sink
        }
    }
}

impl HttpSinkConfig {
    pub fn host_header(&self) -> Option<&str> {
        let (_, value) = self.headers.iter().find(|(name, _)| is_host(name))?;
        Some(value.expose_str())
    }

    /// `headers` without `Host`.
    pub fn other_headers(&self) -> Vec<(String, Secret)> {
        Vec::from_iter(
            self.headers
                .iter()
                .filter(|(name, _)| !is_host(name))
                .cloned(),
        )
    }

    pub fn read(r: &Reader<'_>, dispatch: &DispatchConfig) -> HttpSinkConfig {
        let url = text::parse_url(&r.text("url")).unwrap_or_else(|why| {
            if r.has("url") {
                let (got, want) = (
                    "its value".into(),
                    format!("{}: {why}", text::SINK_URL.want),
                );
                r.fault("url", Fault::NotValid { got, want });
            }
            SinkUrl::invalid()
        });
        let is_standard = !super::sink_request::signs_as_provider(r);
        let mut secrets = if is_standard {
            r.secrets("secret")
        } else {
            Vec::new()
        };
        if Compat::read(r) == Compat::Reference {
            for secret in &mut secrets {
                *secret = compat::sink_secret(secret.expose_str()).as_str().into();
            }
        }
        let secrets = decode_whsec(r, "secret", &secrets);
        let allow_unsigned = r.boolean("allow_unsigned");
        if is_standard
            && secrets.is_empty()
            && !allow_unsigned
            && !r.values.faulty(&format!("{}.secret", r.path))
        {
            r.fault("secret", Fault::Missing(": deliveries are signed by default; to send them unsigned, set allow_unsigned: \
                 true".into()));
        }
        let timeout_ms = r.int_or("timeout_ms", || dispatch.attempt_timeout_ms);
        let headers = r.pairs("headers");
        let is_authority = |host: &str| {
            !host.contains(['/', '?']) && text::parse_url(&format!("http://{host}")).is_ok()
        };
        super::scheme::forbid(
            r,
            "headers",
            headers
                .iter()
                .any(|(name, value)| is_host(name) && !is_authority(value.expose_str())),
            "Host must be a name or an address with an optional port, such as shop.example.com",
        );
        HttpSinkConfig {
            url,
            method: match r.text("method").as_str() {
                "put" => SinkMethod::Put,
                "patch" => SinkMethod::Patch,
                _ => SinkMethod::Post,
            },
            timeout_ms,
            headers,
            secrets,
            allow_unsigned,
            max_response_bytes: r.int("max_response_bytes"),
        }
    }
}

/// Reads `timeout_ms` of a broker sink.
pub(super) fn read_timeout(r: &Reader<'_>, dispatch: &DispatchConfig) -> u64 {
    let timeout_ms = r.int_or("timeout_ms", || dispatch.attempt_timeout_ms);
    if timeout_ms > dispatch.attempt_timeout_ms && !r.values.faulty("dispatch.attempt_timeout_ms") {
        let why = format!(
            "{timeout_ms} ms is more than dispatch.attempt_timeout_ms ({} ms), which would end the attempt first",
            dispatch.attempt_timeout_ms
        );
        r.fault("timeout_ms", Fault::Rule(why));
    }
    timeout_ms
}
