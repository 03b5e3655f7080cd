//! Warnings about keys, secrets and variables that are valid but probably mistakes.
//!
//! They are computed only for a configuration without errors, and never contain a secret.
//! A warning fails `check-config --strict`, so advice about a file that a release accepts belongs in `notes`.

use std::net::Ipv4Addr;

use ankusa_syntax::may_never_go;

use super::areas::{
    EgressConfig, EgressRule, IntakeConfig, OnVerifyFailure, Routing, SaslMechanism, SinkKind,
    SinkUrl, UrlHost, VerifyConfig,
};
use super::expand::Env;
use super::load::FILE_VARIABLE;
use super::problem::Place;
use super::resolved::Source;
use super::unsafe_settings;
use super::values::Values;
use super::{Compat, Config, IntakeType, Secret, Warning, cpus, egress, suggest, table};
use crate::areas::sharing::{NODE_DEDUPE, NODE_DEDUPE_STEP};

/// A signing secret shorter than this can be guessed.
const SECRET_BYTES_GOOD: usize = 16;

/// `ANKUSA_*` variables that are not configuration keys: the file location, the options of commands, the I/O path and, only in builds for drills,
/// the fault injection switches.
const PROCESS_VARIABLES: &[&str] = &[
    FILE_VARIABLE,
    super::inline::VARIABLE,
    super::env_edits::VARIABLE,
    super::client::URL_VARIABLE,
    super::client::TOKEN_VARIABLE,
    ankusa_runtime::executor::RING_VARIABLE,
    ankusa_runtime::hasher::KERNELS_VARIABLE,
    #[cfg(feature = "mutations")]
    "ANKUSA_FAILPOINT",
    #[cfg(feature = "mutations")]
    "ANKUSA_MUTATION",
    #[cfg(feature = "mutations")]
    "ANKUSA_SYNC_DELAY_MS",
];

/// Collects all warnings about the settings of a valid node, and about `sources`.
pub(super) fn warnings(c: &Config, sources: &[Source], values: &Values, env: &Env) -> Vec<Warning> {
    let mut out = values.warnings.clone();
    out.extend(values.placeholders.iter().map(|found| {
        let danger = unsafe_settings::danger(found, c, values);
        found.warning(danger.unwrap_or("but is used literally"), env)
    }));
    let mut warn = |path: String, text: String| {
        let place = values.place(&path);
        out.push(Warning { path, place, text });
    };
    secret_warnings(c, sources, values, &mut warn);
    // With managed sources, sources and tenants may exist outside the file.
    let is_static = !c.managed.is_writable;
    if is_static && c.sources.is_empty() {
        warn(
            "sources".into(),
            "no source is configured: every hook gets 404".into(),
        );
    }
    for name in c.rate_limits.tenants.keys() {
        if is_static && !c.sources.iter().any(|source| source.tenant == *name) {
            warn(
                format!("rate_limits.tenants.{name}"),
                "no source has this tenant".into(),
            );
        }
    }
    for name in c.rate_limits.sources.keys() {
        if is_static && name != "default" && c.sources.iter().all(|own| own.name != *name) {
            warn(
                format!("rate_limits.sources.{name}"),
                "no source has this name".into(),
            );
        }
    }
    if let Some(text) = cpus::oddness(&c.node.cores, &cpus::allowed()) {
        warn("node.cores".into(), text);
    }
    for (key, _) in c.admin_tokens().filter(|(_, token)| token.len() < 16) {
        warn(key.into(), "is shorter than 16 characters".into());
    }
    if c.dedupe.scope == super::DedupeScope::Node && c.dedupe.redis_url.is_some() {
        warn(
            "fleet.redis_url".into(),
            "has no effect: set dedupe.scope to fleet".into(),
        );
    }
    if values.present("http.client_ip_header") && !values.present("http.trusted_proxies") {
        warn(
            "http.client_ip_header".into(),
            "has no effect without http.trusted_proxies".into(),
        );
    }
    if c.lacks_fleet_dedupe() {
        warn(
            "dedupe.scope".into(),
            format!("{NODE_DEDUPE} {NODE_DEDUPE_STEP}"),
        );
    }
    if c.wal.allow_unsafe_filesystem {
        warn(
            "wal.allow_unsafe_filesystem".into(),
            "acked hooks can be lost if the file system of node.data_dir does not honor syncs"
                .into(),
        );
    }
    if c.backup.store.is_some() && !c.backup.enabled {
        warn(
            "backup.store".into(),
            "is set, but backup.enabled is false: no backup is taken".into(),
        );
    }
    match &c.intake {
        Some(intake) => dual_warnings(sources, intake, &mut warn),
        None if values.present("intake") => warn(
            "intake".into(),
            "has no effect: wal.type is not dual".into(),
        ),
        None => {}
    }
    for fault in values.tolerated.borrow().iter() {
        warn(fault.warning.path.clone(), fault.warning.text.clone());
    }
    // In the reference, `tenant_path` shares a source of the default tenant among all tenants.
    let expects_sharing = c.compat == Compat::Reference && c.http.routing == Routing::TenantPath;
    for source in sources {
        if expects_sharing && source.tenant == "default" {
            warn(
                format!("sources.{}", source.name),
                "serves only the tenant `default`, and URLs with other tenants get 404; create a managed source for each tenant".into(),
            );
        }
        if let Some(open) = unsafe_settings::any_google_account_warning(&source.name, values) {
            warn(open.path, open.text);
        }
        if let Some(rivals) = unsafe_settings::rival_deciders_warning(&source.name, values) {
            warn(rivals.path, rivals.text);
        }
        if let Some(text) = super::areas::dedupe_key::preset_mismatch(source) {
            warn(format!("sources.{}.dedupe", source.name), text);
        }
        if let Some(text) = super::areas::dedupe_key::unsigned_body(source) {
            warn(format!("sources.{}.dedupe", source.name), text);
        }
        crate::areas::endpoint::provider_warnings(c, source, &mut warn);
        let never = |name: &&String| *name == "*" || may_never_go(name.as_bytes());
        for name in source.forward_headers.iter().flatten().filter(never) {
            let why = match name.as_str() {
                "*" => "lists no header: omit the key to forward all allowed headers".to_owned(),
                "authorization" | "cookie" | "x-api-key" => {
                    format!(
                        "`{name}` is never forwarded by this key; add forward: [credentials] to the sink"
                    )
                }
                name => format!("`{name}` is never forwarded"),
            };
            warn(format!("sources.{}.forward_headers", source.name), why);
        }
        let is_open =
            source.verify == VerifyConfig::None && source.as_written().allow_from.is_none();
        if is_open && !c.http.ip.is_loopback() {
            warn(
                format!("sources.{}.verify", source.name),
                "anyone who reaches the listener can send hooks here".into(),
            );
        }
        if is_open && source.on_verify_failure != OnVerifyFailure::Reject {
            warn(
                format!("sources.{}.on_verify_failure", source.name),
                "has no effect: nothing is verified".into(),
            );
        }
        if source.dedupe.is_none() && source.routing().is_some_and(|own| own.split.is_some()) {
            warn(
                format!("sources.{}.split", source.name),
                "has no dedupe key, so the retry of a partly stored batch repeats those elements; add dedupe if the events have unique IDs".into(),
            );
        }
        for (i, sink) in source.sinks().enumerate() {
            let routing = sink.routing.map(|(routing, index)| &routing.sinks[index]);
            for (key, text) in routing.into_iter().flat_map(|routing| routing.warnings()) {
                warn(format!("sources.{}.sinks[{i}].{key}", source.name), text);
            }
            if let SinkKind::Broker(broker) = &sink.config.kind
                && broker.type_name() == "kafka"
                && let Some(text) = broker
                    .key
                    .as_deref()
                    .and_then(crate::areas::routing::key_warning)
            {
                warn(format!("sources.{}.sinks[{i}].key", source.name), text);
            }
            let Some((key, url)) = sink.config.request_url() else {
                continue;
            };
            if let Some(text) = closed(url, &source.egress) {
                warn(format!("sources.{}.sinks[{i}].{key}", source.name), text);
            }
            let auth = sink.config.auth.as_ref();
            if let Some(text) = auth.and_then(|auth| closed(auth.token_url()?, &source.egress)) {
                warn(
                    format!("sources.{}.sinks[{i}].auth.token_url", source.name),
                    text,
                );
            }
        }
    }
    for (i, sink) in c.lifecycle.source.sinks.iter().enumerate() {
        if let SinkKind::Http(http) = &sink.kind
            && let Some(text) = closed(&http.url, &c.egress)
        {
            warn(format!("lifecycle.sinks[{i}].url"), text);
        }
    }
    for (path, place, given) in &values.published {
        out.push(Warning {
            path: path.clone(),
            place: place.clone(),
            text: format!(
                "{given} is its default, so anyone who reads this file can forge requests; for \
                 an optional list entry write ${{NAME:-}}"
            ),
        });
    }
    variable_warnings(env, &mut out);
    out
}

/// Warns about secrets that are short enough to guess. The length is that of the decoded key.
fn secret_warnings(
    c: &Config,
    sources: &[Source],
    values: &Values,
    warn: &mut impl FnMut(String, String),
) {
    let mut judge = |path: String, secrets: &[Secret]| {
        let short = secrets.iter().any(|s| s.len() < SECRET_BYTES_GOOD);
        let is_placeholder = || values.placeholders.iter().any(|found| found.path == path);
        if short && !values.published.iter().any(|(p, _, _)| *p == path) && !is_placeholder() {
            let which = if secrets.len() > 1 {
                "one of them "
            } else {
                ""
            };
            warn(
                path,
                format!("{which}is shorter than {SECRET_BYTES_GOOD} bytes"),
            );
        }
    };
    for source in sources {
        let path = format!("sources.{}", source.name);
        judge(format!("{path}.verify.secret"), source.verify.secrets());
        for (i, sink) in source.sinks.iter().enumerate() {
            if let SinkKind::Http(http) = &sink.kind {
                judge(format!("{path}.sinks[{i}].secret"), &http.secrets);
            }
        }
    }
    judge("backup.signing_key".into(), c.backup.signing_key.as_slice());
}

/// Warns about `ANKUSA_*` variables that match no key.
fn variable_warnings(env: &Env, out: &mut Vec<Warning>) {
    let variables: Vec<String> = table::rows().filter_map(|k| k.variable()).collect();
    for name in env.names().filter(|n| n.starts_with("ANKUSA_")) {
        let known = PROCESS_VARIABLES.contains(&name) || variables.iter().any(|v| v == name);
        if known || from_cluster(name, env) {
            continue;
        }
        let near = suggest::nearest(name, variables.iter().map(String::as_str));
        let hint = near.map_or(String::new(), |n| format!("; did you mean {n}?"));
        out.push(Warning {
            path: String::new(),
            place: Place::Env(name.into()),
            text: format!("matches no configuration key{hint}"),
        });
    }
}

fn dual_warnings(sources: &[Source], intake: &IntakeConfig, warn: &mut impl FnMut(String, String)) {
    if !intake.verify_topic {
        warn(
            "intake.verify_topic".into(),
            "the topic's durability settings are not checked".into(),
        );
    }
    let (reconcile, publish) = (intake.reconcile_deadline_ms, intake.publish_timeout_ms);
    if reconcile <= publish {
        warn(
            "intake.reconcile_deadline_ms".into(),
            format!(
                "{reconcile} ms is not above intake.publish_timeout_ms ({publish} ms): a hook whose publish times out is stuck at once"
            ),
        );
    }
    let sasl = intake.kafka.sasl.as_ref();
    let plain = sasl.is_some_and(|s| {
        matches!(
            s.mechanism,
            SaslMechanism::Plain | SaslMechanism::Oauthbearer
        )
    });
    if intake.kind == IntakeType::Kafka && plain && intake.kafka.ssl.is_none() {
        warn(
            "intake.kafka.sasl".into(),
            "sends its secret in clear text: intake.kafka.ssl is not on".into(),
        );
    }
    if intake.kind == IntakeType::Memory {
        warn(
            "intake.type".into(),
            "the memory log is stored on this host: losing the host loses both copies".into(),
        );
    }
    for source in sources.iter().filter(|s| s.dedupe.is_none()) {
        warn(
            format!("sources.{}.dedupe", source.name),
            "is not set: a provider's retry after a 503 can be stored as a second hook".into(),
        );
    }
}

/// Whether Kubernetes set this variable for a service named `ankusa` or `ankusa-…`: `…_SERVICE_HOST`,
/// `…_SERVICE_PORT`, `…_SERVICE_PORT_<name>`, `…_PORT` with a service address, or `…_PORT_<number>_TCP` with
/// an optional suffix.
fn from_cluster(name: &str, env: &Env) -> bool {
    let numbered = |rest: &str| {
        let rest = rest.trim_start_matches(|c: char| c.is_ascii_digit());
        ["_TCP", "_UDP", "_SCTP"].iter().any(|kind| {
            let rest = rest.strip_prefix(kind);
            rest.is_some_and(|r| matches!(r, "" | "_PROTO" | "_PORT" | "_ADDR"))
        })
    };
    let address = || {
        let value = env.get(name).and_then(Result::ok).unwrap_or_default();
        ["tcp://", "udp://", "sctp://"]
            .iter()
            .any(|scheme| value.starts_with(scheme))
    };
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || (name.ends_with("_PORT") && address())
        || name
            .split_once("_PORT_")
            .is_some_and(|(_, rest)| numbered(rest))
}

/// A warning if the URL alone shows that the egress rules forbid the sink. A host name's addresses are
/// checked only at delivery.
pub(super) fn closed(url: &SinkUrl, egress: &EgressConfig) -> Option<String> {
    let has_block = egress
        .allow
        .iter()
        .any(|r| matches!(r, EgressRule::Cidr(_)));
    let address = match &url.host {
        UrlHost::Ip(ip) => *ip,
        // The name may resolve into an allowed block, which also permits plain http.
        UrlHost::Name(_) if has_block => return None,
        UrlHost::Name(name) if name == "localhost" => Ipv4Addr::LOCALHOST.into(),
        // Substitute a public address, so that only the scheme is checked.
        UrlHost::Name(_) => Ipv4Addr::new(1, 1, 1, 1).into(),
    };
    let refusal = egress::decide(egress, url.https, &url.host, address).err()?;
    Some(format!("{refusal}: nothing will be delivered"))
}
