//! The settings with which a handler is no worse off than when the provider called it. They are not part of
//! a preset, because they would change existing sources. `init` writes them, and `check-config` notes those
//! that a source lacks.

use super::facts::millis;
use super::{PRESETS, Retries, about, body_mib, facts, member};
use crate::config::values::Reader;
use crate::config::{SourceConfig, reply, sink_request};

const MINUTE_MS: u64 = 60_000;
/// Failures are retried for at least this long, even if the provider gives up sooner.
const RETRY_PERIOD_MS_MIN: u64 = 3 * 24 * 60 * MINUTE_MS;
/// More than the attempts that are made before the delay reaches its maximum.
const EARLY_ATTEMPTS: u64 = 16;
/// A twentieth of the provider's timeout, up to this, is left for the network and a proxy.
const REPLY_MARGIN_MS: u64 = 500;
/// Assumed if the provider does not document its timeout.
const PROVIDER_TIMEOUT_MS: u64 = 10_000;
/// The default of `dispatch.attempt_timeout_ms`.
const ATTEMPT_TIMEOUT_MS: u64 = 30_000;

/// The value of `retry` for a provider.
fn retry(retries: Retries) -> String {
    let period_ms = match retries {
        Retries::For { period_ms } => period_ms.max(RETRY_PERIOD_MS_MIN),
        Retries::Never | Retries::Unknown => RETRY_PERIOD_MS_MIN,
    };
    let (base_s, max_minutes) = match retries {
        // Such a handler does not expect repeats, so it gets fewer.
        Retries::Never => (10, 60),
        _ => (1, 10 * period_ms.div_ceil(4 * RETRY_PERIOD_MS_MIN)),
    };
    // Jitter can halve each delay.
    let attempts = period_ms / (max_minutes * MINUTE_MS / 2) + EARLY_ATTEMPTS;
    format!(
        "{{ base_ms: {base_s}s, max_ms: {max_minutes}m, max_attempts: {attempts}, on_duplicate: true }}"
    )
}

pub(crate) struct Setting {
    pub(crate) key: &'static str,
    pub(crate) value: String,
    pub(crate) comment: &'static str,
}

impl Setting {
    fn new(key: &'static str, value: impl ToString, comment: &'static str) -> Setting {
        Setting {
            key,
            value: value.to_string(),
            comment,
        }
    }

    /// The setting as a line of YAML.
    pub(crate) fn line(&self) -> String {
        match self.key.split_once('.') {
            Some((section, key)) => format!("{section}: {{ {key}: {} }}", self.value),
            None => format!("{}: {}", self.key, self.value),
        }
    }
}

/// The keys of the source, except its body limit, which also depends on the host.
pub(crate) fn for_source(provider: &str, is_adopted: bool) -> Vec<Setting> {
    let mut settings = Vec::new();
    if let Some(methods) = about(provider, "methods") {
        settings.push(Setting::new("methods", format!("[{methods}]"), ""));
    }
    if about(provider, "sub_paths").is_some() {
        settings.push(Setting::new(
            "sub_paths",
            true,
            "accepts paths below the source's",
        ));
    }
    let has_key = [provider, "dedupe"]
        .into_iter()
        .try_fold(&*PRESETS, member)
        .is_some();
    if has_key && about(provider, "single_use_key").is_none() {
        settings.push(Setting::new(
            "dedupe.per_url",
            true,
            "an event for two URLs is delivered twice",
        ));
    }
    if is_adopted {
        settings.push(Setting::new(
            "retry",
            retry(facts(provider).retries),
            "at least three days",
        ));
    }
    settings
}

/// The keys of an HTTP sink.
pub(crate) fn for_sink(provider: &str, is_adopted: bool) -> Vec<Setting> {
    let mut settings = Vec::new();
    if is_adopted {
        settings.push(Setting::new(
            "adopted",
            true,
            "a rejected hook is retried hourly, and delays no other",
        ));
        let statuses = about(provider, "final");
        let retried = if statuses == Some("4xx") {
            "[408, 429]"
        } else {
            "[4xx]"
        };
        settings.push(Setting::new("retry_statuses", retried, ""));
        if let Some(statuses) = statuses {
            settings.push(Setting::new(
                "permanent_statuses",
                format!("[{statuses}]"),
                "the provider does not retry these",
            ));
        }
        if let Some(rule) = about(provider, "success_when") {
            settings.push(Setting::new(
                "success_when",
                format!("'{rule}'"),
                "an event without a listener is not retried",
            ));
        }
        settings.push(Setting::new(
            "timeout_ms",
            "5m",
            "a slow handler is not called again while it runs",
        ));
    }
    if about(provider, "decisions").is_some() {
        let timeout_ms = about(provider, "reply_timeout").and_then(millis);
        let timeout_ms = timeout_ms
            .or(facts(provider).timeout_ms)
            .unwrap_or(PROVIDER_TIMEOUT_MS);
        let wait_ms =
            (timeout_ms - REPLY_MARGIN_MS.min(timeout_ms / 20)).min(reply::TIMEOUT_MS_MAX);
        if !is_adopted && wait_ms > ATTEMPT_TIMEOUT_MS {
            settings.push(Setting::new("timeout_ms", timeout_ms, ""));
        }
        settings.push(Setting::new(
            "decisions",
            "provider",
            "requests that only your handler may answer",
        ));
        settings.push(Setting::new(
            reply::KEY,
            wait_ms,
            "just below the provider's timeout",
        ));
    }
    if let Some(names) = about(provider, "reply_headers") {
        settings.push(Setting::new("reply_headers", format!("[{names}]"), ""));
    }
    settings
}

/// Notes the settings that a source lacks. A key with any value counts as the operator's choice.
pub(in crate::config) fn note_missing(
    root: &Reader<'_>,
    config: &SourceConfig,
    note: &mut impl FnMut(String, String),
) {
    let source = root.at("sources").named(&config.name);
    let Some(provider) = source.text_opt("provider") else {
        return;
    };
    let mut report = |of: &Reader<'_>, settings: Vec<Setting>| {
        let lines = Vec::from_iter(settings.iter().map(Setting::line));
        if !lines.is_empty() {
            let text = format!(
                "lacks what `init` writes for {provider}: `{}`",
                lines.join("`, `")
            );
            note(of.path.clone(), text);
        }
    };
    let sinks = Vec::from_iter((0..config.sinks.len()).map(|i| source.at("sinks").item(i)));
    let is_adopted =
        |sink: &Reader<'_>| sink_request::signs_as_provider(sink) || sink.boolean("adopted");
    let has_adopted = sinks.iter().any(is_adopted);
    let has_wal = root.text("wal.type") != "none";
    let needs_replies = has_adopted || about(&provider, "rare_decisions").is_none();
    let handlers = || {
        sinks
            .iter()
            .filter(|sink| has_wal && sink.text("type") == "http")
    };
    let replying = handlers().find(|sink| sink.has(reply::KEY)).or_else(|| {
        let first = handlers().find(|sink| is_adopted(sink) == has_adopted);
        first.filter(|_| needs_replies && !source.at("split").present())
    });
    for sink in handlers() {
        let mut settings = for_sink(&provider, is_adopted(sink));
        let replies = replying.is_some_and(|own| own.path == sink.path);
        settings.retain(|setting| match setting.key {
            // A timeout that was chosen for events may not suit decisions.
            reply::KEY => {
                replies
                    && !sink.has("decisions")
                    && sink.int_opt(reply::KEY) != setting.value.parse().ok()
            }
            // `4xx` cannot be in both lists.
            "retry_statuses" if about(&provider, "final") == Some("4xx") => {
                !sink.has("permanent_statuses")
            }
            "decisions" | "reply_headers" => replies && !sink.has(setting.key),
            key => !sink.has(key),
        });
        report(sink, settings);
    }
    let mut settings = for_source(&provider, has_adopted);
    let retried_ms = u64::from(config.retry.max_attempts) * config.retry.max_ms;
    settings.retain(|setting| match setting.key {
        _ if !has_adopted => false,
        "retry" => {
            matches!(facts(&provider).retries, Retries::For { period_ms } if period_ms > retried_ms)
        }
        "dedupe.per_url" => config.dedupe.is_some() && !source.has(setting.key),
        key => !source.has(key),
    });
    report(&source, settings);
    // GitHub has a warning.
    if let Some(mib) = body_mib(&provider).filter(|_| provider != "github")
        && !source.has("max_body_bytes")
        && root.int("http.max_body_bytes") < mib << 20
    {
        let text = format!(
            "{provider} can send bodies of {mib} MiB: set `max_body_bytes: {mib}MiB`, and raise any limit that check-config then names"
        );
        note(source.path.clone(), text);
    }
}
