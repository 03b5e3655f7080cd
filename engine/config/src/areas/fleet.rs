//! `fleet.*`: how to reach the Redis or Valkey servers that hold shared dedupe keys.
//!
//! Runs at boot and offline.

use std::path::PathBuf;
use std::time::Duration;

use super::TlsClientConfig;
use crate::Secret;
use crate::problem::Fault;
use crate::values::Reader;

/// Connection settings other than the URL.
#[derive(Clone, Debug, PartialEq)]
pub struct FleetConfig {
    pub mode: RedisMode,
    /// Host and port of further Sentinels or cluster members.
    pub nodes: Vec<(String, u16)>,
    /// Overrides the password in the URL.
    pub password: Option<Secret>,
    pub tls: Option<TlsClientConfig>,
    pub namespace: String,
    pub timeout: Duration,
}

/// What kind of server the URL points to.
#[derive(Clone, Debug, PartialEq)]
pub enum RedisMode {
    Standalone,
    Sentinel {
        master: String,
        username: Option<String>,
        password: Option<Secret>,
    },
    Cluster,
}

impl FleetConfig {
    pub(super) fn read(r: &Reader<'_>) -> FleetConfig {
        if let Some(url) = r.secret("redis_url")
            && let Err(why) = check_url(url.expose_str(), r.at("tls").present())
        {
            r.fault("redis_url", Fault::Secret(why));
        }
        let mode = read_mode(r);
        if mode == RedisMode::Standalone && r.has("nodes") {
            r.fault(
                "nodes",
                Fault::Rule("needs fleet.mode: sentinel or cluster".into()),
            );
        }
        let nodes = r.texts("nodes").unwrap_or_default();
        FleetConfig {
            mode,
            nodes: nodes
                .iter()
                .filter_map(|node| host_and_port(node))
                .collect(),
            password: r.secret("password"),
            tls: read_tls(&r.at("tls")),
            namespace: r.text("namespace"),
            timeout: Duration::from_millis(r.int("timeout_ms")),
        }
    }
}

fn check_url(url: &str, has_tls_files: bool) -> Result<(), &'static str> {
    let is_plain = url.starts_with("redis://");
    if !is_plain && !url.starts_with("rediss://") {
        return Err("must start with redis:// or rediss://");
    }
    if is_plain && has_tls_files {
        return Err("must start with rediss:// when fleet.tls is set");
    }
    match url.parse::<redis::ConnectionInfo>() {
        Ok(info) if !url.contains('#') && !info.addr().to_string().contains(',') => Ok(()),
        _ => Err(
            "must have the form redis://user:password@host:port/database; put a password with special characters in fleet.password, and further hosts in fleet.nodes",
        ),
    }
}

fn read_mode(r: &Reader<'_>) -> RedisMode {
    let (mode, sentinel) = (r.text("mode"), r.at("sentinel"));
    if mode != "sentinel" && sentinel.present() {
        sentinel.fault("", Fault::Rule("needs fleet.mode: sentinel".into()));
    }
    match mode.as_str() {
        "sentinel" => RedisMode::Sentinel {
            master: sentinel.text("master"),
            username: sentinel.text_opt("username"),
            password: sentinel.secret("password"),
        },
        "cluster" => RedisMode::Cluster,
        _ => RedisMode::Standalone,
    }
}

fn read_tls(r: &Reader<'_>) -> Option<TlsClientConfig> {
    let [ca, cert, key] = ["ca", "cert", "key"].map(|name| r.text_opt(name).map(PathBuf::from));
    if cert.is_some() != key.is_some() {
        r.fault("", Fault::Rule("set both cert and key, or neither".into()));
    }
    r.present().then_some(TlsClientConfig { ca, cert, key })
}

fn host_and_port(node: &str) -> Option<(String, u16)> {
    let (host, port) = node.rsplit_once(':')?;
    Some((host.trim_matches(['[', ']']).into(), port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use crate::{Env, load_bytes};

    #[test]
    fn mistakes_name_their_cause_and_hide_the_password() {
        for (fleet, expected) in [
            ("redis_url: 'redis://:hun/ter2@r'", "in fleet.password"),
            ("redis_url: 'redis://:hunter2@a,b'", "in fleet.nodes"),
            ("redis_url: 'redis://r', tls: { ca: a }", "with rediss://"),
            ("redis_url: 'rediss://r', tls: { key: a }", "cert and key"),
            ("redis_url: 'redis://r', nodes: ['a:1']", "or cluster"),
            ("sentinel: { master: m }", "needs fleet.mode: sentinel"),
        ] {
            let yaml = format!("dedupe: {{ scope: fleet }}\nfleet: {{ {fleet} }}");
            let error = load_bytes(yaml.as_bytes(), "f".as_ref(), &Env::default()).err();
            let text = error.map(|error| error.to_string()).unwrap_or_default();
            assert!(text.contains(expected) && !text.contains("ter2"), "{text}");
        }
    }
}
