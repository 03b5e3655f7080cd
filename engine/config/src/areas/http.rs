//! `http.*` and `admin.*`: the two listeners.
//!
//! Runs at boot and offline.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use ipnet::IpNet;

use crate::key::{Key, Unit};
use crate::problem::Fault;
use crate::values::Reader;
use crate::{Config, Secret, text};

/// How a request path selects a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routing {
    /// `<prefix>/{source}` or `<prefix>/{tenant}/{source}`.
    Path,
    /// Only `<prefix>/{tenant}/{source}`.
    TenantPath,
}

/// `http.*`: the ingest listener.
#[derive(Clone, Debug, PartialEq)]
pub struct HttpConfig {
    /// The TCP port.
    pub port: u16,
    /// The listen address.
    pub ip: IpAddr,
    /// The largest body that is accepted, in bytes.
    pub max_body_bytes: u64,
    /// The path before the source name, without a trailing slash. Empty if there is no prefix.
    pub prefix: String,
    /// How a request path selects a source.
    pub routing: Routing,
    /// The TLS settings, if TLS is enabled.
    pub tls: Option<TlsConfig>,
    /// Limits on requests and connections.
    pub limits: HttpLimits,
    /// The peers that may name a request's client.
    pub trusted_proxies: Vec<ipnet::IpNet>,
    /// The header that names the client, in place of `X-Forwarded-For`.
    pub client_ip_header: Option<String>,
    /// Whether trusted proxies send a PROXY header.
    pub proxy_protocol: bool,
    /// Set if the node obtains its own certificate.
    pub acme: Option<super::acme::Acme>,
    /// As it is set. [`Config::public_url`](crate::Config::public_url) returns the URL in effect.
    pub public_url: Option<String>,
}

/// `http.tls.*`.
#[derive(Clone, Debug, PartialEq)]
pub struct TlsConfig {
    /// PEM file of the certificate chain.
    pub cert: PathBuf,
    /// PEM file of the private key.
    pub key: PathBuf,
}

/// `http.limits.*`.
#[derive(Clone, Debug, PartialEq)]
pub struct HttpLimits {
    /// Size limit of the request line and headers together, in bytes.
    pub head_bytes: u64,
    /// Limit on the number of request headers.
    pub header_count: u64,
    /// Timeout from the first byte of a request to the end of its headers.
    pub head_timeout_ms: u64,
    /// Timeout for the first byte on a new connection.
    pub first_byte_timeout_ms: u64,
    /// Timeout from the end of the headers to the end of the body.
    pub body_timeout_ms: u64,
    /// Timeout of an idle connection.
    pub idle_timeout_ms: u64,
    /// Limit on the node's connections.
    pub connections: u64,
    /// Time limit for responding to a completely received request.
    pub request_deadline_ms: u64,
}

/// `admin.*`: the operator's listener.
#[derive(Clone, Debug, PartialEq)]
pub struct AdminConfig {
    /// The TCP port.
    pub port: u16,
    /// The listen address.
    pub ip: IpAddr,
    /// The bearer token; required when `ip` is not a loopback address.
    pub token: Option<Secret>,
    /// The token that may only read.
    pub read_token: Option<Secret>,
    /// Named credentials and OIDC.
    pub access: std::sync::Arc<super::access::AccessConfig>,
}

pub(crate) const KEYS: &[Key] = &[
    Key::int("http.port", 1, 65_535, Unit::Of(""), "The TCP port of the ingest listener.").or("4000"),
    Key::text("http.ip", &text::IP, "The address of the ingest listener. Without a configuration file it is `127.0.0.1`.").or("0.0.0.0"),
    Key::int("http.max_body_bytes", 1, 64 << 20, Unit::Bytes, "Maximum request body size. A larger request gets 413.").or("8000000").live(),
    Key::text("http.public_url", &super::endpoint::PUBLIC_URL, "The URL at which providers reach the node, without `http.prefix`. It is only displayed, and does not affect signatures. If absent: `https://` and the first of `http.acme.domains`.").live(),
    Key::text("http.prefix", &text::PREFIX, "The URL path before the source name; `/` for none.").or("/webhooks"),
    Key::word("http.routing", &["path", "tenant_path"], "`path` serves `<prefix>/{source}` and `<prefix>/{tenant}/{source}`. `tenant_path` \
         serves only the latter. A path with the wrong tenant for the source gets 404.").or("path"),
    Key::map("http.tls", "Enables TLS and HTTP/2 on the ingest port. The node reloads both files when their contents change."),
    Key::text("http.tls.cert", &text::PATH, "PEM file of the certificate chain, server certificate first.").required(),
    Key::text("http.tls.key", &text::PATH, "PEM file of the private key, unencrypted.").required(),
    Key::texts("http.trusted_proxies", &NETWORK, "Addresses or CIDR blocks of your proxies. The node takes the client address from `X-Forwarded-For` or the PROXY protocol only on connections from these."),
    Key::text("http.client_ip_header", &text::HEADER, "The header in which your proxies pass the client address, such as `CF-Connecting-IP` or `X-Real-IP`. They must overwrite it.").or_computed("X-Forwarded-For"),
    Key::boolean("http.proxy_protocol", "Requires a PROXY protocol header (version 1 or 2) on connections from `http.trusted_proxies`. Other peers connect without one.").or("false"),
    Key::int("http.limits.head_bytes", 1 << 10, 65_535, Unit::Bytes, "Size limit of the request line and headers together. A larger request gets 431.").or("32768"),
    Key::int("http.limits.header_count", 8, 128, Unit::Of("headers"), "Maximum number of request headers. A request with more gets 431.").or("100"),
    Key::int("http.limits.first_byte_timeout_ms", 100, 600_000, Unit::Millis, "Timeout for the first request byte on a new connection.").or("10000"),
    Key::int("http.limits.head_timeout_ms", 100, 600_000, Unit::Millis, "Timeout from the first byte of a request to the end of its headers (408). Also limits the PROXY protocol header and TLS handshake.").or("10000"),
    Key::int("http.limits.body_timeout_ms", 100, 3_600_000, Unit::Millis, "Timeout for receiving the body (408).").or("60000"),
    Key::int("http.limits.idle_timeout_ms", 100, 3_600_000, Unit::Millis, "Timeout of an idle keep-alive connection.").or("75000"),
    Key::int("http.limits.connections", 1, 1_000_000, Unit::Of("connections"), "Connection limit of the node; lowered if the open file limit is too small. At the limit, the node closes stalled connections, and then those of the unverified client that has the most.").or("10000"),
    Key::int("http.limits.request_deadline_ms", 1_000, 60_000, Unit::Millis, "Time limit for responding to a complete request. After it the client gets 503, but the commit may still complete. With `split`, each element has this limit, so a batch can take longer.").or("15000"),
    Key::int("admin.port", 1, 65_535, Unit::Of(""), "The TCP port of the admin listener.").or("4002"),
    Key::text("admin.ip", &text::IP, "The address the admin listener binds.").or("127.0.0.1"),
    Key::secret("admin.token", "The bearer token of the admin listener; required when `admin.ip` is not a loopback address. Without it, only [root and the node's own user](access.md#without-a-token) are admins.").live(),
    Key::secret("admin.read_token", "A second bearer token, for scraping and viewing. It cannot change anything or read hook headers and bodies. Requires `admin.token`.").live(),
];

pub(super) static NETWORK: text::Rule = text::Rule {
    want: "an IP address or a CIDR block such as 10.0.0.0/8",
    pattern: "",
    check: |text| network(text).map(drop),
    show: text::Show::Whole,
};

pub(crate) fn network(text: &str) -> Result<IpNet, &'static str> {
    if let Ok(ip) = text.parse::<IpAddr>() {
        return Ok(ip.to_canonical().into());
    }
    match text.parse::<IpNet>() {
        Ok(network) if network == network.trunc() => Ok(network),
        Ok(_) => Err("it has bits set beyond the prefix length"),
        Err(_) => Err(""),
    }
}

impl Config {
    /// The admin tokens that are set, with their keys.
    pub(crate) fn admin_tokens(&self) -> impl Iterator<Item = (&'static str, &Secret)> {
        [
            ("admin.token", &self.admin.token),
            ("admin.read_token", &self.admin.read_token),
        ]
        .into_iter()
        .filter_map(|(key, token)| Some((key, token.as_ref()?)))
    }
}

impl HttpConfig {
    pub fn read(r: &Reader<'_>) -> HttpConfig {
        let prefix = r.text("prefix");
        let tls = r.at("tls");
        if r.boolean("proxy_protocol")
            && r.texts("trusted_proxies").unwrap_or_default().is_empty()
            && !r.values.faulty("http.trusted_proxies")
        {
            let why = "requires http.trusted_proxies, the addresses that send the header";
            r.fault("proxy_protocol", Fault::Rule(why.into()));
        }
        HttpConfig {
            port: r.small("port"),
            ip: ip(r, "ip"),
            max_body_bytes: r.int("max_body_bytes"),
            prefix: if prefix == "/" { String::new() } else { prefix },
            routing: match r.text("routing").as_str() {
                "tenant_path" => Routing::TenantPath,
                _ => Routing::Path,
            },
            tls: match tls.present() {
                true => Some(TlsConfig {
                    cert: tls.text("cert").into(),
                    key: tls.text("key").into(),
                }),
                false => super::acme::tls_files(&r.root()),
            },
            limits: HttpLimits::read(&r.at("limits")),
            trusted_proxies: (r.texts("trusted_proxies").into_iter().flatten())
                .flat_map(|text| network(&text))
                .collect(),
            client_ip_header: r.text_opt("client_ip_header"),
            proxy_protocol: r.boolean("proxy_protocol"),
            acme: super::acme::Acme::read(&r.root()),
            public_url: r.text_opt("public_url"),
        }
    }
}

impl HttpLimits {
    fn read(r: &Reader<'_>) -> HttpLimits {
        HttpLimits {
            head_bytes: r.int("head_bytes"),
            header_count: r.int("header_count"),
            head_timeout_ms: r.int("head_timeout_ms"),
            first_byte_timeout_ms: r.int("first_byte_timeout_ms"),
            body_timeout_ms: r.int("body_timeout_ms"),
            idle_timeout_ms: r.int("idle_timeout_ms"),
            connections: r.int("connections"),
            request_deadline_ms: r.int("request_deadline_ms"),
        }
    }
}

impl AdminConfig {
    pub fn read(r: &Reader<'_>) -> AdminConfig {
        AdminConfig {
            port: r.small("port"),
            ip: ip(r, "ip"),
            token: r.secret("token"),
            read_token: r.secret("read_token"),
            access: super::access::AccessConfig::read(r).into(),
        }
    }
}

fn ip(r: &Reader<'_>, name: &str) -> IpAddr {
    r.text(name)
        .parse()
        .unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

impl crate::Config {
    /// The node's URL for display, without a trailing slash. Signatures are not checked against it.
    pub fn public_url(&self) -> Option<String> {
        match &self.http.public_url {
            Some(url) => Some(url.trim_end_matches('/').into()),
            None => Some(format!("https://{}", self.acme_domain()?)),
        }
    }

    pub fn acme_domain(&self) -> Option<&String> {
        self.http.acme.as_ref()?.domains.first()
    }
}
