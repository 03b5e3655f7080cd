//! Trace export: the standard `OTEL_*` variables, and which hooks are sampled.
//!
//! A platform can set these variables for every process, so an unusable value gives a warning and disables
//! the export, and the node still starts.

use std::collections::BTreeMap;
use std::hash::Hasher;

use ankusa_wal::HookId;
use http::{HeaderMap, HeaderName, HeaderValue};
use siphasher::sip::SipHasher13;

use crate::{Config, Env, Place, SinkUrl, Warning, parse_url};

#[derive(Debug, PartialEq)]
pub struct TracesConfig {
    pub url: SinkUrl,
    pub headers: HeaderMap,
    pub resource: BTreeMap<String, String>,
    pub sampler: Sampler,
}

/// Samples by the hook's id, so that all cores, restarts and nodes agree. The number is out of 2^32.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sampler(u64);

impl Sampler {
    pub fn includes(self, id: HookId) -> bool {
        span_id(id, b"", 0) >> 32 < self.0
    }
}

/// The id of an attempt's span. The request's span has no sink, and the attempt 0.
pub fn span_id(id: HookId, sink: &[u8], attempt: u16) -> u64 {
    let mut hasher = SipHasher13::new();
    for part in [&id.0, sink, &attempt.to_le_bytes()] {
        hasher.write(part);
    }
    hasher.finish().max(1)
}

/// A variable that is set and not empty.
struct Variable<'a> {
    name: String,
    value: &'a str,
}

impl<'a> Variable<'a> {
    fn get(env: &'a Env, name: &str) -> Option<Variable<'a>> {
        let value = env.get(name)?.ok()?.trim();
        (!value.is_empty()).then(|| Variable {
            name: name.into(),
            value,
        })
    }

    /// The exporter's setting for traces, or else that for all signals.
    fn of_exporter(env: &'a Env, setting: &str) -> Option<Variable<'a>> {
        let get = |signal| Variable::get(env, &format!("OTEL_EXPORTER_OTLP_{signal}{setting}"));
        get("TRACES_").or_else(|| get(""))
    }

    fn fault(&self, why: &str) -> Warning {
        Warning {
            path: String::new(),
            place: Place::Env(self.name.clone()),
            text: format!("{why}; no traces are exported"),
        }
    }

    /// Reads `a=1,b=2`, with percent-encoded values.
    fn pairs<T>(&self, convert: impl Fn(&str, &str) -> Option<T>) -> Result<Vec<T>, Warning> {
        let pair = |text: &str| {
            let (key, value) = text.split_once('=')?;
            convert(
                key.trim(),
                &percent_encoding::percent_decode_str(value.trim())
                    .decode_utf8()
                    .ok()?,
            )
        };
        let pairs: Option<_> = self.value.split_terminator(',').map(pair).collect();
        pairs.ok_or_else(|| self.fault("is not a list such as a=1,b=2"))
    }
}

impl TracesConfig {
    /// `None` if traces are not exported.
    pub fn read(env: &Env, config: &Config) -> Result<Option<TracesConfig>, Warning> {
        let get = |name| Variable::get(env, name);
        let is_off = get("OTEL_SDK_DISABLED")
            .is_some_and(|own| own.value.eq_ignore_ascii_case("true"))
            || get("OTEL_TRACES_EXPORTER").is_some_and(|own| !own.value.contains("otlp"));
        let Some(endpoint) = Variable::of_exporter(env, "ENDPOINT").filter(|_| !is_off) else {
            return Ok(None);
        };
        if let Some(protocol) =
            Variable::of_exporter(env, "PROTOCOL").filter(|own| !own.value.starts_with("http/"))
        {
            return Err(
                protocol.fault("is not supported; use http/json and the collector's HTTP port")
            );
        }
        if config.history_max_disk_bytes() == 0 {
            return Err(endpoint.fault("needs a WAL, history.max_bytes and history.max_disk_bytes"));
        }
        let url = match endpoint.name.contains("TRACES") {
            true => parse_url(endpoint.value),
            false => parse_url(&format!(
                "{}/v1/traces",
                endpoint.value.trim_end_matches('/')
            )),
        };
        let headers = Variable::of_exporter(env, "HEADERS")
            .map_or(Ok(Vec::new()), |own| own.pairs(header))?;
        let owned = |(key, value): (&str, &str)| (key.to_owned(), value.to_owned());
        let mut resource = BTreeMap::from(
            [
                ("service.name", "ankusa"),
                ("service.version", env!("CARGO_PKG_VERSION")),
                ("service.instance.id", &config.node.name),
            ]
            .map(owned),
        );
        if let Some(attributes) = get("OTEL_RESOURCE_ATTRIBUTES") {
            resource.extend(attributes.pairs(|key, value| Some(owned((key, value))))?);
        }
        resource.extend(get("OTEL_SERVICE_NAME").map(|own| owned(("service.name", own.value))));
        Ok(Some(TracesConfig {
            url: url.map_err(|_| endpoint.fault("is not an http or https URL"))?,
            headers: headers.into_iter().collect(),
            resource,
            sampler: Sampler((ratio(env)? * (1u64 << 32) as f64) as u64),
        }))
    }
}

fn header(name: &str, value: &str) -> Option<(HeaderName, HeaderValue)> {
    let mut value = HeaderValue::from_str(value).ok()?;
    value.set_sensitive(true);
    Some((name.parse().ok()?, value))
}

/// A request never has a parent, so the `parentbased_` samplers equal their roots.
fn ratio(env: &Env) -> Result<f64, Warning> {
    let Some(sampler) = Variable::get(env, "OTEL_TRACES_SAMPLER") else {
        return Ok(1.0);
    };
    match (
        sampler.value.trim_start_matches("parentbased_"),
        Variable::get(env, "OTEL_TRACES_SAMPLER_ARG"),
    ) {
        ("always_on", _) | ("traceidratio", None) => Ok(1.0),
        ("always_off", _) => Ok(0.0),
        ("traceidratio", Some(argument)) => {
            let ratio = argument
                .value
                .parse()
                .ok()
                .filter(|ratio| (0.0..=1.0).contains(ratio));
            ratio.ok_or_else(|| argument.fault("is not a number from 0 to 1"))
        }
        _ => Err(sampler.fault("is not one of always_on, always_off, traceidratio")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn read(name: &str, value: &str) -> Result<Option<TracesConfig>, Warning> {
        let variables = [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:1/a/"),
            ("OTEL_TRACES_SAMPLER", "parentbased_traceidratio"),
            (name, value),
        ];
        TracesConfig::read(&Env::of(&variables), &Config::tryout())
    }

    #[test]
    fn the_ratio_of_hooks_is_sampled() {
        for (ratio, expected) in [("0", 0..=0), ("0.1", 900..=1100), ("1", 10_000..=10_000)] {
            let sampler = read("OTEL_TRACES_SAMPLER_ARG", ratio)
                .unwrap()
                .unwrap()
                .sampler;
            let sampled = (0..10_000u128).filter(|n| sampler.includes(HookId(n.to_be_bytes())));
            assert!(expected.contains(&sampled.count()), "{ratio}");
        }
    }

    #[test]
    fn variables_select_the_endpoint_and_an_unusable_one_is_named() {
        let path = |name, value| Some(read(name, value).unwrap()?.url.path_and_query);
        assert_eq!(
            path("OTEL_TRACES_EXPORTER", "otlp").unwrap(),
            "/a/v1/traces"
        );
        assert_eq!(
            path("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://127.0.0.1:1/b").unwrap(),
            "/b"
        );
        assert_eq!(path("OTEL_TRACES_EXPORTER", "none"), None);
        assert_eq!(path("OTEL_SDK_DISABLED", "TRUE"), None);
        for (name, value) in [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "127.0.0.1:1"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "a=%0A"),
            ("OTEL_RESOURCE_ATTRIBUTES", "a"),
            ("OTEL_TRACES_SAMPLER", "xray"),
            ("OTEL_TRACES_SAMPLER_ARG", "NaN"),
        ] {
            assert_eq!(
                read(name, value).unwrap_err().place,
                Place::Env(name.into())
            );
        }
    }
}
