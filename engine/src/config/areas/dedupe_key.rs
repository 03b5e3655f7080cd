//! Reads where a source's dedupe key is found. Runs at boot, at a reload and offline.

use super::{DedupeKeyFrom, SourceConfig, VerifyConfig};
use crate::config::problem::Fault;
use crate::config::values::Reader;
use crate::syntax::split_path;

/// Reads `sources.<name>.dedupe`. Returns `None` after reporting a fault.
pub(super) fn read(r: &Reader<'_>) -> Option<DedupeKeyFrom> {
    read_one_of(r, &["preset", "header", "json", "form", "parts"])
}

fn read_one_of(r: &Reader<'_>, kinds: &[&str]) -> Option<DedupeKeyFrom> {
    let given: Vec<&str> = kinds.iter().copied().filter(|kind| r.has(kind)).collect();
    let [kind] = given[..] else {
        if !r.values.faulty(&r.path) {
            let rule = format!("needs exactly one of: {}", kinds.join(", "));
            r.fault("", Fault::Rule(rule));
        }
        return None;
    };
    Some(match kind {
        "header" => DedupeKeyFrom::Header(r.text(kind).to_ascii_lowercase()),
        "json" => DedupeKeyFrom::Json(split_path(&r.text(kind)).ok()?),
        "form" => DedupeKeyFrom::Form(r.text(kind)),
        "parts" => {
            let list = r.at(kind);
            let part = |i| read_one_of(&list.item(i), &["header", "json", "form"]);
            DedupeKeyFrom::Parts((0..list.len()).filter_map(part).collect())
        }
        _ => match r.text(kind).as_str() {
            "github" => DedupeKeyFrom::GitHub,
            "shopify" => DedupeKeyFrom::Shopify,
            "stripe" => DedupeKeyFrom::Stripe,
            _ => DedupeKeyFrom::StandardWebhooks,
        },
    })
}

/// Returns a warning if the dedupe preset and the verification belong to different providers.
pub(in crate::config) fn preset_mismatch(source: &SourceConfig) -> Option<String> {
    let preset = match source.dedupe.as_ref()?.key {
        DedupeKeyFrom::GitHub => "github",
        DedupeKeyFrom::StandardWebhooks => "standard_webhooks",
        DedupeKeyFrom::Shopify => "shopify",
        DedupeKeyFrom::Stripe => "stripe",
        _ => return None,
    };
    let expected = match source.verify {
        VerifyConfig::GitHub { .. } => "github",
        VerifyConfig::StandardWebhooks { .. } => "standard_webhooks",
        VerifyConfig::Shopify { .. } => "shopify",
        VerifyConfig::Stripe { .. } => "stripe",
        VerifyConfig::Slack { .. } => "{ json: event_id }",
        _ => return None,
    };
    (preset != expected).then(|| {
        format!("the preset {preset} is for a different provider than verify.type; use `dedupe: {expected}`")
    })
}
