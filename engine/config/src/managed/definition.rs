//! Validates the JSON settings of a managed source with the rules of the configuration file.
//!
//! Parsing does not depend on the file, so no edit of the file can invalidate a stored source.
//! Rules that do depend on it are checked when a source is written. Pure: reads no file and no
//! environment variable.

use std::sync::{Arc, LazyLock};

use serde_json::{Value, json};

use super::written::{self, Difference};
use crate::areas::routing::{NEEDS_ARCHIVE, RoutingConfig};
use crate::counts::SourceCounts;
use crate::key::Kind;
use crate::resolved::Source;
use crate::tree::{Node, NodeData};
use crate::values::{Reader, Values};
use crate::written::WrittenKeys;
use crate::{
    At, Config, DispatchConfig, Env, Problem, RetryConfig, Secret, SinkConfig, SinkKind,
    SourceConfig, effective, notes, providers, table, text, walk, warnings,
};

/// The size limit of a source's settings, as compact JSON.
const SETTINGS_BYTES_MAX: usize = 16 * 1024;

/// The placeholder for a value that the source inherits from `dispatch`.
const INHERITED: u64 = u64::MAX;

/// What sources are parsed with. [`ManagedSource::resolve`] replaces the placeholders.
static PLACEHOLDERS: LazyLock<DispatchConfig> = LazyLock::new(|| {
    let mut dispatch = DispatchConfig::read(&Reader::new(&Values::default()).at("dispatch"));
    dispatch.attempt_timeout_ms = INHERITED;
    dispatch.retry.base_ms = INHERITED;
    dispatch.retry.max_ms = INHERITED;
    dispatch.retry.max_attempts = u32::MAX;
    dispatch
});

/// The first fault in a source's settings. It never contains a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {reason}")]
pub struct InvalidSource {
    /// The path within the settings, such as `sinks[0].url`.
    pub key: String,
    reason: String,
}

impl InvalidSource {
    pub fn new(key: impl Into<String>, reason: impl ToString) -> InvalidSource {
        InvalidSource {
            key: key.into(),
            reason: reason.to_string(),
        }
    }
}

/// One revision of a managed source.
pub struct ManagedSource {
    /// 1 at creation, and 1 more with each update. A source continues the revisions of a deleted one with its name.
    pub revision: u64,
    /// Whether `verify` and `handshakes` come from a preset unchanged, so that the tenant has not
    /// chosen any URL that verification requests.
    pub has_preset_verification: bool,
    pub source: SourceConfig,
    inherits_jitter: bool,
    /// The retry schedule is the default of an adopted handler, so one that the file sets replaces it.
    has_implied_schedule: bool,
    pub counts: Arc<SourceCounts>,
    /// JSON text, which takes far less memory than a `Value`.
    redacted: String,
    /// The settings as the client wrote them, as JSON text.
    written: Secret,
}

/// What parsing found in a source's settings, apart from errors.
pub struct Findings {
    values: Values,
    written: WrittenKeys,
    /// `sources.<name>.`
    prefix: String,
}

impl Findings {
    /// A path as the client wrote it; `None` if it is not within the source.
    fn key(&self, path: &str) -> Option<String> {
        let mut path = path.to_owned();
        self.written.restore(&mut path);
        path.strip_prefix(&self.prefix).map(String::from)
    }

    /// The secrets that look like placeholders. A request is refused for them, but a stored source
    /// still loads.
    pub fn placeholders(&self) -> impl Iterator<Item = InvalidSource> {
        let secrets = self.values.placeholders.iter().filter(|p| p.is_secret);
        secrets.map(|found| {
            let reason = format!(
                "looks like {}. The API uses values literally, so send the secret itself",
                found.form
            );
            InvalidSource::new(self.key(&found.path).unwrap_or_default(), reason)
        })
    }

    /// The faults that do not keep a stored source from loading, such as an invalid expression.
    pub fn tolerated(&self) -> Vec<InvalidSource> {
        let tolerated = self.values.tolerated.borrow();
        let warnings = tolerated.iter().map(|fault| &fault.warning);
        Vec::from_iter(warnings.map(|warning| {
            InvalidSource::new(self.key(&warning.path).unwrap_or_default(), &warning.text)
        }))
    }

    /// The first tolerated fault that the `old` revision does not have too. An old fault must not keep the operator from
    /// replacing a secret.
    pub fn new_fault(&self, old: Option<&ManagedSource>) -> Option<InvalidSource> {
        let is_known = |fault: &InvalidSource| {
            let read = |old: &ManagedSource| {
                ManagedSource::read(old.tenant(), old.name(), old.revision, &old.written()).ok()
            };
            old.and_then(read)
                .is_some_and(|(_, findings)| findings.tolerated().contains(fault))
        };
        self.tolerated().into_iter().find(|fault| !is_known(fault))
    }

    /// The warnings and notes that the source would get in the configuration file, each after its key.
    pub fn warnings(&self, source: &Arc<ManagedSource>, config: &Config) -> Vec<(String, String)> {
        let sources = [config.catalog().resolve_managed(Arc::clone(source))];
        let mut all = warnings::warnings(config, &sources, &self.values, &Env::literal());
        all.extend(notes::notes(
            config,
            &sources,
            &self.values,
            &Env::literal(),
        ));
        let own = all.iter().filter_map(|warning| {
            let key = self.key(&warning.path)?;
            Some((key.clone(), format!("{key}: {}", warning.text)))
        });
        own.collect()
    }

    /// The error for a problem. For a placeholder, it says so in place of the rule that the value breaks.
    fn explain(&self, problem: &Problem) -> InvalidSource {
        let key = self.key(&problem.path).unwrap_or_else(|| "settings".into());
        let reason = problem.fault.to_string();
        if reason.contains("print-config") {
            let reason = reason.replace("print-config", "the API");
            let hint = "or export the source again, if this placeholder is outdated or ambiguous";
            return InvalidSource::new(key, format!("{reason}, {hint}"));
        }
        let placeholder = self.placeholders().find(|found| found.key == key);
        placeholder.unwrap_or_else(|| InvalidSource::new(key, reason))
    }
}

impl ManagedSource {
    /// Fails if two sinks could answer one decision, unless that was already so in the `old` revision.
    pub fn check_deciders(&self, old: Option<&ManagedSource>) -> Result<(), InvalidSource> {
        let known = old.and_then(|old| old.source.rival_deciders.as_ref());
        match &self.source.rival_deciders {
            Some(rivals) if Some(rivals) != known => Err(InvalidSource::new(
                "sinks",
                crate::unsafe_settings::rival_deciders_text(rivals),
            )),
            _ => Ok(()),
        }
    }

    /// Like [`ManagedSource::read`], without the findings.
    #[cfg(test)]
    pub(crate) fn parse(
        tenant: &str,
        name: &str,
        revision: u64,
        settings: &Value,
    ) -> Result<ManagedSource, InvalidSource> {
        ManagedSource::read(tenant, name, revision, settings).map(|(source, _)| source)
    }

    /// Parses `settings`, an object with the keys of `sources.<name>`.
    pub fn read(
        tenant: &str,
        name: &str,
        revision: u64,
        settings: &Value,
    ) -> Result<(ManagedSource, Findings), InvalidSource> {
        if settings.to_string().len() > SETTINGS_BYTES_MAX {
            let reason = format!("must not be larger than {SETTINGS_BYTES_MAX} bytes");
            return Err(InvalidSource::new("settings", reason));
        }
        if settings.get("backfill").is_some() {
            return Err(InvalidSource::new(
                "backfill",
                "is allowed only in the configuration file",
            ));
        }
        // IMPORTANT: before the settings are read, because reading opens the files that they name.
        refuse_files(settings, "sources.*", "")?;
        let (env, prefix) = (Env::literal(), format!("sources.{name}."));
        let mut root = to_node(&json!({ "sources": { name: settings } }));
        let written = providers::written_keys(&mut root);
        let providers::Expansion {
            mut problems,
            own_keys,
        } = providers::expand_all(&mut root, &env);
        let mut values = Values {
            is_managed: true,
            ..walk::walk(&root, &env)
        };
        providers::defaults::supply(&mut values, &own_keys);
        let findings = Findings {
            values,
            written,
            prefix: prefix.clone(),
        };
        let values = &findings.values;
        let r = Reader::new(values).at("sources").named(name);
        let mut source = SourceConfig::read(&r, name, &PLACEHOLDERS, &mut Default::default());
        source.tenant = tenant.into();
        problems.extend(values.problems.take());
        if let Some(problem) = problems.first() {
            return Err(findings.explain(problem));
        }
        // The file may omit sinks while the archive is enabled, but that can change later.
        if source.sinks.is_empty() {
            return Err(InvalidSource::new("sinks", "must have at least one sink"));
        }
        // IMPORTANT: a tenant must not act with the node's cloud permissions, or receive its tokens.
        for (i, sink) in source.sinks.iter().enumerate() {
            if sink
                .auth
                .as_ref()
                .is_some_and(|auth| auth.uses_node_identity())
            {
                let reason = "needs credentials of its own; only a source in the configuration file may use the node's cloud identity";
                return Err(InvalidSource::new(format!("sinks[{i}]"), reason));
            }
        }
        let mut entries = Vec::new();
        effective::below(values, &r.pattern, &r.path, &mut entries);
        let source = ManagedSource {
            revision,
            has_preset_verification: has_preset_verification(settings),
            counts: SourceCounts::new(&source).into(),
            source,
            inherits_jitter: !r.has("retry.jitter"),
            has_implied_schedule: r.is_implied("retry.max_attempts"),
            redacted: effective::explicit(&entries, &prefix).to_string(),
            written: Secret::new(settings.to_string().into_bytes()),
        };
        Ok((source, findings))
    }

    /// Checks the rules that depend on the configuration file.
    pub fn check(self: &Arc<Self>, config: &Config) -> Result<(), InvalidSource> {
        let (body_max, body_key) = config.largest_body();
        if self
            .source
            .max_body_bytes
            .is_some_and(|bytes| bytes > body_max)
        {
            let reason = format!("must not exceed {body_key} ({body_max} bytes)");
            return Err(InvalidSource::new("max_body_bytes", reason));
        }
        if let Some(key) = self.routing().and_then(|r| r.key_that_needs_archive())
            && !config.archive.enabled
        {
            return Err(InvalidSource::new(key, NEEDS_ARCHIVE));
        }
        if let Some((key, why)) = self.routing().and_then(|r| r.conflict_with(config)) {
            return Err(InvalidSource::new(key, why));
        }
        let source = config.catalog().resolve_managed(Arc::clone(self));
        let RetryConfig {
            base_ms, max_ms, ..
        } = source.retry;
        if max_ms < base_ms {
            let reason = format!("{max_ms} ms is below retry.base_ms ({base_ms} ms)");
            return Err(InvalidSource::new("retry.max_ms", reason));
        }
        for (i, sink) in source.sinks().enumerate() {
            if let Some((key, reason)) = sink_fault(sink.config, config) {
                return Err(InvalidSource::new(format!("sinks[{i}].{key}"), reason));
            }
            let url = sink.config.auth.as_ref().and_then(|auth| auth.token_url());
            if let Some(reason) = url.and_then(|url| config.closed_to_managed(url)) {
                return Err(InvalidSource::new(
                    format!("sinks[{i}].auth.token_url"),
                    reason,
                ));
            }
        }
        Ok(())
    }

    pub fn tenant(&self) -> &str {
        &self.source.tenant
    }

    pub fn name(&self) -> &str {
        &self.source.name
    }

    pub(super) fn on_verify_failure(&self) -> &crate::OnVerifyFailure {
        &self.source.on_verify_failure
    }

    pub fn sinks(&self) -> &[SinkConfig] {
        &self.source.sinks
    }

    pub fn sink_names(&self) -> impl Iterator<Item = &str> {
        self.source.sinks.iter().map(|sink| sink.name.as_str())
    }

    fn routing(&self) -> Option<&Arc<RoutingConfig>> {
        self.source.routing.as_ref()
    }

    pub(super) fn ttl_seconds(&self) -> u32 {
        self.source
            .dedupe
            .as_ref()
            .map_or(0, |dedupe| dedupe.ttl_seconds)
    }

    /// The keys that are set, without secrets.
    pub fn redacted_settings(&self) -> Value {
        serde_json::from_str(&self.redacted).unwrap_or_default()
    }

    fn written(&self) -> Value {
        serde_json::from_slice(self.written.expose()).unwrap_or_default()
    }

    /// The settings as they were written, without secrets. A preset is not expanded.
    pub fn definition(&self) -> Value {
        written::redact(&self.written())
    }

    /// Puts this revision's value wherever `settings` has the redacted value of its definition.
    pub fn keep_secrets(&self, settings: &mut Value) {
        written::keep_secrets(&self.written(), settings);
    }

    /// What changes if `settings` replace `old`, or create a source.
    pub fn differences(old: Option<&ManagedSource>, settings: &Value) -> Vec<Difference> {
        written::differences(old.map(ManagedSource::written).as_ref(), settings)
    }

    /// The source with the defaults of `dispatch` filled in.
    pub fn resolve(&self, dispatch: &DispatchConfig) -> SourceConfig {
        let inherit = |value: &mut u64, default: u64| {
            if *value == INHERITED {
                *value = default;
            }
        };
        let mut source = self.source.clone();
        if self.has_implied_schedule && dispatch.has_retry_schedule {
            source.retry = RetryConfig {
                jitter: source.retry.jitter,
                ..dispatch.retry
            };
        }
        inherit(&mut source.retry.base_ms, dispatch.retry.base_ms);
        inherit(&mut source.retry.max_ms, dispatch.retry.max_ms);
        if source.retry.max_attempts == u32::MAX {
            source.retry.max_attempts = dispatch.retry.max_attempts;
        }
        if self.inherits_jitter {
            source.retry.jitter = dispatch.retry.jitter;
        }
        for sink in &mut source.sinks {
            match &mut sink.kind {
                SinkKind::Http(http) => inherit(&mut http.timeout_ms, dispatch.attempt_timeout_ms),
                SinkKind::Broker(broker) => broker.limit_timeout(dispatch.attempt_timeout_ms),
                SinkKind::File { .. } | SinkKind::Log => {}
            }
        }
        source
    }
}

impl Config {
    /// The address that a sink may not publish to. `egress.brokers` applies only to managed sources.
    pub fn forbidden_broker<'a>(&self, source: &Source, sink: &'a SinkConfig) -> Option<&'a str> {
        self.outbound
            .unlisted_broker(sink)
            .filter(|_| source.is_managed())
    }
}

fn has_preset_verification(settings: &Value) -> bool {
    let has = |key| settings.get(key).is_some();
    has("provider") && !has("verify") && !has("handshakes")
}

/// The key and the reason for which the node's configuration does not allow a sink.
fn sink_fault(sink: &SinkConfig, config: &Config) -> Option<(&'static str, String)> {
    let timeout_ms = config.dispatch.attempt_timeout_ms;
    match &sink.kind {
        SinkKind::Http(http) if http.timeout_ms > timeout_ms => Some((
            "timeout_ms",
            format!("must not exceed dispatch.attempt_timeout_ms ({timeout_ms} ms)"),
        )),
        // It would reach the other sites of a server that the egress rules allow by one name.
        SinkKind::Http(http) if http.host_header().is_some() => Some((
            "headers.Host",
            "is allowed only in the configuration file".into(),
        )),
        SinkKind::Log => None,
        SinkKind::Broker(_) if sink.pull().is_some() => (config.pull_port().is_none()).then(|| {
            (
                "type",
                "pull requires pull.port in the configuration file".into(),
            )
        }),
        SinkKind::Broker(broker) if sink.http_api().is_none() => Some((
            broker.kind.address_key(),
            format!(
                "{} is not in egress.brokers",
                config.outbound.unlisted_broker(sink)?
            ),
        )),
        SinkKind::Http(_) | SinkKind::Broker(_) => {
            let (key, url) = sink.request_url()?;
            Some((key, config.closed_to_managed(url)?))
        }
        SinkKind::File { .. } => Some(("type", "is allowed only in the configuration file".into())),
    }
}

/// Refuses every key whose value is a file path. `pattern` is the path of `value` in the key table.
fn refuse_files(value: &Value, pattern: &str, path: &str) -> Result<(), InvalidSource> {
    match (table::row(pattern).map(|key| key.kind), value) {
        (Some(Kind::Text(rule) | Kind::Texts(rule)), _) if std::ptr::eq(rule, &text::PATH) => {
            Err(InvalidSource::new(
                path,
                "file paths are allowed only in the configuration file",
            ))
        }
        (_, Value::Object(members)) => members.iter().try_for_each(|(name, member)| {
            refuse_files(
                member,
                &table::join(pattern, name),
                &table::join(path, name),
            )
        }),
        (_, Value::Array(items)) => items.iter().enumerate().try_for_each(|(i, item)| {
            refuse_files(item, &table::item(pattern), &format!("{path}[{i}]"))
        }),
        (Some(Kind::Map(Some(name))), _) => refuse_files(value, &table::join(pattern, name), path),
        _ => Ok(()),
    }
}

fn to_node(value: &Value) -> Node {
    let at = At::default();
    let data = match value {
        Value::Null => NodeData::Null,
        Value::String(text) => NodeData::Scalar(text.clone()),
        Value::Bool(_) | Value::Number(_) => NodeData::Scalar(value.to_string()),
        Value::Array(items) => NodeData::List(items.iter().map(to_node).collect()),
        Value::Object(members) => {
            let entry = |(name, member): (&String, &Value)| (name.clone(), at, to_node(member));
            NodeData::Map(members.iter().map(entry).collect())
        }
    };
    Node { at, data }
}
