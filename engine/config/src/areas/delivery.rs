//! The egress proxy, and the TLS and status settings of HTTP sinks.
//!
//! Certificate files are read when the configuration is loaded, so that `check-config` validates
//! them and a reload applies renewed ones. Blocking: runs at boot, at a reload and offline.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::sync::Arc;

use ankusa_net::client::TlsClient;

pub use super::pacing::SinkPacing;
use ankusa_syntax::expression::{Expression, Variable};
use ankusa_syntax::field_scan::FieldSet;

use super::{EgressRule, SinkUrl};
use crate::Secret;
use crate::problem::Fault;
use crate::text::{self, Rule, Show};
use crate::values::Reader;

/// Largest certificate or key file.
const PEM_BYTES_MAX: u64 = 1 << 20;

pub(super) static STATUS: Rule = Rule {
    want: "an HTTP status from 300 to 599, or 3xx, 4xx or 5xx",
    pattern: "",
    check: |text| parse_status(text).map(drop).ok_or(""),
    show: Show::Whole,
};

pub(super) static PROXY_URL: Rule = Rule {
    want: "a proxy URL such as http://proxy.example.com:3128",
    pattern: "",
    check: |text| parse_proxy(text).map(drop),
    show: Show::Origin,
};

/// The keys of `egress` besides its rules: the proxy, and what managed sinks may reach.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OutboundConfig {
    pub proxy: Option<ProxyConfig>,
    /// `egress.brokers`.
    brokers: Vec<String>,
    /// `egress.managed_allow`.
    pub(crate) managed_allow: Option<Vec<super::EgressRule>>,
}

/// `egress.proxy`, `egress.no_proxy` and `egress.proxy_dns`.
#[derive(Clone, Debug, PartialEq)]
pub struct ProxyConfig {
    pub url: SinkUrl,
    /// `user:password`, percent-decoded.
    pub credentials: Option<Secret>,
    pub(crate) bypass: Vec<EgressRule>,
    pub(crate) resolves_allowed_names: bool,
}

/// The loaded TLS files of a sink. Two are equal when the files had the same contents.
#[derive(Clone, Debug)]
pub struct SinkTls {
    pub client: TlsClient,
    pub contents_hash: u64,
}

/// Statuses whose default handling is overridden, each with whether it is retried.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StatusRules(Vec<(RangeInclusive<u16>, bool)>);

/// `success_when`.
#[derive(Debug, PartialEq)]
pub struct SuccessRule {
    pub expression: Expression,
    pub fields: FieldSet,
}

impl SuccessRule {
    pub fn read(r: &Reader<'_>) -> Option<SuccessRule> {
        let fault = |why: String| r.fault("success_when", Fault::Rule(why));
        let text = r.text_opt("success_when")?;
        let compiled = r.expression("success_when", &text, Expression::compile_for_response);
        let expression = compiled.map_err(|error| fault(error.to_string())).ok()?;
        if expression.reads_body() && r.int("max_response_bytes") == 0 {
            fault("reads the body, but max_response_bytes is 0".into());
        }
        let fields = FieldSet::new(expression.body_paths());
        Some(SuccessRule { expression, fields })
    }

    /// Whether the rule decides for this status. A rule about the body alone must not turn an error into a
    /// success, and no rule does that for a status that asks for a retry or for other credentials.
    pub fn applies_to(&self, status: u16) -> bool {
        match status {
            200..=299 => true,
            // A redirect usually means that the handler has not run, so `status < 500` must not accept it.
            300..=399 => {
                self.expression.reads(Variable::Status)
                    && self.expression.text().contains(&status.to_string())
            }
            401 | 403 | 408 | 429 => false,
            _ => status / 100 == 4 && self.expression.reads(Variable::Status),
        }
    }
}

/// TLS settings already loaded, by their three paths, so that sinks share them.
pub type TlsCache = HashMap<[Option<String>; 3], SinkTls>;

impl OutboundConfig {
    pub fn read(r: &Reader<'_>, access: &super::access::AccessConfig) -> OutboundConfig {
        OutboundConfig {
            proxy: ProxyConfig::read(r),
            brokers: r.texts("brokers").unwrap_or_default(),
            managed_allow: crate::egress::managed::read(r, access),
        }
    }

    /// The first address of a broker sink that is not in `egress.brokers`.
    pub fn unlisted_broker<'a>(&self, sink: &'a super::SinkConfig) -> Option<&'a str> {
        let super::SinkKind::Broker(broker) = &sink.kind else {
            return None;
        };
        let is_listed =
            |address: &str| self.brokers.iter().any(|b| b.eq_ignore_ascii_case(address));
        broker
            .addresses()
            .into_iter()
            .find(|address| !is_listed(address))
    }
}

impl ProxyConfig {
    fn read(r: &Reader<'_>) -> Option<ProxyConfig> {
        let (url, credentials) = parse_proxy(&r.text_opt("proxy")?).ok()?;
        let bypass = r.texts("no_proxy").unwrap_or_default();
        Some(ProxyConfig {
            url,
            credentials,
            bypass: bypass
                .iter()
                .filter_map(|rule| text::parse_egress(rule).ok())
                .collect(),
            resolves_allowed_names: r.boolean("proxy_dns"),
        })
    }
}

impl StatusRules {
    pub fn read(r: &Reader<'_>) -> StatusRules {
        let mut rules = Vec::new();
        for (key, is_retried) in [("retry_statuses", true), ("permanent_statuses", false)] {
            for text in r.texts(key).unwrap_or_default() {
                let Some(range) = parse_status(&text) else {
                    continue;
                };
                if rules.contains(&(range.clone(), !is_retried)) {
                    let why = format!("{text} is also in retry_statuses; remove it from one list");
                    r.fault(key, Fault::Rule(why));
                }
                rules.push((range, is_retried));
            }
        }
        // A single status takes precedence over its class.
        rules.sort_by_key(|(range, _)| range.len());
        StatusRules(rules)
    }

    /// Whether `status` is retried; `None` if the default applies.
    pub fn is_retried(&self, status: u16) -> Option<bool> {
        let rule = self.0.iter().find(|(range, _)| range.contains(&status));
        rule.map(|(_, is_retried)| *is_retried)
    }
}

impl SinkTls {
    pub fn read(sink: &Reader<'_>, url: &SinkUrl, cache: &mut TlsCache) -> Option<SinkTls> {
        let r = sink.at("tls");
        let paths = ["ca", "cert", "key"].map(|key| r.text_opt(key));
        if !r.present() || r.values.faulty(&r.path) {
            return None;
        }
        let fault = |why: &str| r.fault("", Fault::Rule(why.into()));
        match (url.https, r.boolean("enabled")) {
            (false, true) => fault("requires an https URL"),
            (true, false) if *url != SinkUrl::invalid() => {
                fault("cannot be disabled for an https URL")
            }
            _ => {}
        }
        if paths.iter().all(Option::is_none) {
            return None;
        }
        if r.has("cert") != r.has("key") {
            fault("a client certificate requires both cert and key");
        }
        if let Some(loaded) = cache.get(&paths) {
            return Some(loaded.clone());
        }
        let files = ["ca", "cert", "key"].map(|key| read_pem_key(&r, key));
        if r.values.faulty(&r.path) {
            return None;
        }
        let [ca, cert, key] = files
            .each_ref()
            .map(|file| file.as_ref().map(Secret::expose));
        let client = TlsClient::from_pem(ca, cert.zip(key));
        let client = client.map_err(|error| fault(&error.to_string())).ok()?;
        let mut hasher = DefaultHasher::new();
        (ca, cert, key).hash(&mut hasher);
        let loaded = SinkTls {
            client,
            contents_hash: hasher.finish(),
        };
        cache.insert(paths, loaded.clone());
        Some(loaded)
    }
}

impl PartialEq for SinkTls {
    fn eq(&self, other: &SinkTls) -> bool {
        self.contents_hash == other.contents_hash
    }
}

/// Reads the PEM file that `key` names, if it is set. Reports a file that cannot be read.
pub(crate) fn read_pem_key(r: &Reader<'_>, key: &str) -> Option<Secret> {
    let path = r.text_opt(key)?;
    let report = |error| r.fault(key, Fault::Rule(format!("cannot read {path}: {error}")));
    if path.contains("-----BEGIN") {
        let why = "must be the path of a PEM file, not its contents";
        r.fault(key, Fault::Rule(why.into()));
        return None;
    }
    read_pem(&path).map_err(report).ok()
}

/// Reads a PEM file, without its byte order mark.
pub(crate) fn read_pem(path: &str) -> io::Result<Secret> {
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > PEM_BYTES_MAX {
        return Err(io::Error::other("not a regular file of at most 1 MiB"));
    }
    let mut bytes = Vec::with_capacity(metadata.len() as usize);
    std::fs::File::open(path)?
        .take(PEM_BYTES_MAX)
        .read_to_end(&mut bytes)?;
    if bytes.starts_with("\u{feff}".as_bytes()) {
        bytes.drain(..3);
    }
    Ok(Secret::new(bytes))
}

fn parse_status(text: &str) -> Option<RangeInclusive<u16>> {
    let range = match text.as_bytes() {
        [class @ b'0'..=b'9', b'x' | b'X', b'x' | b'X'] => {
            let first = u16::from(class - b'0') * 100;
            first..=first + 99
        }
        _ => text.parse().map(|status| status..=status).ok()?,
    };
    (300..600).contains(range.start()).then_some(range)
}

/// Splits `[http://][user:password@]host[:port]` into the URL and the decoded credentials.
fn parse_proxy(text: &str) -> Result<(SinkUrl, Option<Secret>), &'static str> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
    if !scheme.eq_ignore_ascii_case("http") {
        return Err(
            "the scheme must be http, also for https sinks; TLS to the proxy and SOCKS are not supported",
        );
    }
    let (user_info, authority) = rest.rsplit_once('@').unwrap_or(("", rest));
    let url = text::parse_url(&format!("http://{authority}"))?;
    if url.path_and_query != "/" {
        return Err("a proxy URL has no path");
    }
    let credentials = (!user_info.is_empty()).then(|| {
        let empty_password = (!user_info.contains(':')).then_some(b':');
        let decoded = percent_encoding::percent_decode_str(user_info);
        Secret::new(decoded.chain(empty_password).collect())
    });
    Ok((url, credentials))
}

/// How a sink that speaks HTTP connects, and what a response means.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExchangeRules {
    pub tls: Option<SinkTls>,
    pub statuses: StatusRules,
    pub success: Option<Arc<SuccessRule>>,
    pub retry_after_ms_max: Option<u64>,
}
