//! Reads where a source's dedupe key is found. Runs at boot, at a reload and offline.

use ankusa_syntax::split_path;

use super::{DedupeKeyFrom, SourceConfig, VerifyConfig};
use crate::providers::about;
use crate::text::{Rule, rule};
use crate::values::Reader;

/// The members of `dedupe` that say where the key is found.
pub(crate) const KEY_KINDS: [&str; 6] = ["preset", "header", "json", "form", "body", "parts"];

/// How a source treats equal keys at different URLs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UrlRule {
    /// They are duplicates.
    #[default]
    Merge,
    /// The second is a mismatch. For a sender whose signature can be reused with any URL, unless the key is known.
    Compare,
    /// Another sub-path makes another hook, and another query a mismatch.
    SubPath,
    /// Like `SubPath`, but the query is part of the key, as with `Separate`. For a preset whose signature covers the
    /// key and not the URL, so that whoever has seen a request could repeat it with other queries.
    OneQuery,
    /// They are different hooks.
    Separate,
}

impl UrlRule {
    pub fn read(source: &Reader<'_>) -> UrlRule {
        let dedupe = source.at("dedupe");
        let provider = source.text_opt("provider").unwrap_or_default();
        match dedupe.has("per_url") {
            true if dedupe.boolean("per_url") => UrlRule::Separate,
            true => UrlRule::Merge,
            false if about(&provider, "single_use_key").is_some() => UrlRule::Compare,
            false if source.values.with_one_query.contains(&source.path) => UrlRule::OneQuery,
            false => UrlRule::SubPath,
        }
    }
}

/// Whether a source's signature covers its dedupe key, but not the query.
pub(crate) fn signs_key_without_query(source: &Reader<'_>) -> bool {
    let verify = source.at("verify");
    let signed = verify.text_opt("signed").unwrap_or_default();
    let has_signature = match verify.text("type").as_str() {
        "none" | "bearer" | "basic" => false,
        "jwt" => verify.has("body_hash_claim"),
        _ => !["{url", "{path"].iter().any(|part| signed.contains(part)),
    };
    let is_signed_header = |name: String| {
        signed.contains(&format!("{{header:{name}}}"))
            || verify.text_opt("signature_header") == Some(name)
    };
    let is_signed = |key: &Reader<'_>| key.text_opt("header").is_none_or(is_signed_header);
    let (dedupe, parts) = (source.at("dedupe"), source.at("dedupe.parts"));
    has_signature
        && !matches!(
            dedupe.text_opt("preset").as_deref(),
            Some("github" | "shopify")
        )
        && is_signed(&dedupe)
        && (0..parts.len()).all(|at| is_signed(&parts.item(at)))
}

/// Reads `sources.<name>.dedupe`. Returns `None` after reporting a fault.
pub(super) fn read(r: &Reader<'_>, has_split: bool) -> Option<DedupeKeyFrom> {
    let except = r.texts("except").unwrap_or_default();
    let key = read_one_of(r, &KEY_KINDS, &except)?;
    let is_unused = !except.is_empty() && !has_body_hash(&key) && !has_split;
    super::scheme::forbid(
        r,
        "except",
        is_unused,
        "needs body: sha256 as the key or as a part",
    );
    super::scheme::forbid(r, "except", except.len() > 8, "has more than 8 paths");
    Some(key)
}

/// A path of `except`: names, indexes and `*`, separated by dots.
pub(crate) static EXCEPTED: Rule = rule("a path such as events.*.retry", "", |path| {
    let is_name = |name: &str| !name.is_empty() && !name.contains(['\0', '[', '/', '$', '"', '\\']);
    path.split('.').all(is_name).then_some(()).ok_or("")
});

fn has_body_hash(key: &DedupeKeyFrom) -> bool {
    match key {
        DedupeKeyFrom::Parts(parts) => parts.iter().any(has_body_hash),
        key => matches!(key, DedupeKeyFrom::BodySha256 { .. }),
    }
}

fn read_one_of(r: &Reader<'_>, kinds: &[&str], except: &[String]) -> Option<DedupeKeyFrom> {
    let kind = super::routing::one_of(r, kinds)?;
    Some(match kind {
        "header" => DedupeKeyFrom::Header(r.text(kind).to_ascii_lowercase()),
        "json" => DedupeKeyFrom::Json(split_path(&r.text(kind)).ok()?),
        "form" => DedupeKeyFrom::Form(r.text(kind)),
        "body" => DedupeKeyFrom::BodySha256 {
            except: except.into(),
        },
        "parts" => {
            let list = r.at(kind);
            let part = |i| read_one_of(&list.item(i), &["header", "json", "form", "body"], except);
            DedupeKeyFrom::Parts((0..list.len()).filter_map(part).collect())
        }
        _ => match r.text(kind).as_str() {
            "adyen" => DedupeKeyFrom::Adyen,
            "github" => DedupeKeyFrom::GitHub,
            "shopify" => DedupeKeyFrom::Shopify,
            "stripe" => DedupeKeyFrom::Stripe,
            _ => DedupeKeyFrom::StandardWebhooks,
        },
    })
}

/// Reads a source's `dedupe.on_mismatch`. Stripe's retries differ in `pending_webhooks`, so its key ignores them,
/// also if the file spells that key out.
pub(crate) fn ignores_mismatch(source: &Reader<'_>) -> bool {
    let (dedupe, verify) = (source.at("dedupe"), source.at("verify"));
    let is = |r: &Reader<'_>, key, text| r.text_opt(key).as_deref() == Some(text);
    let default = || {
        let is_stripe = is(&dedupe, "preset", "stripe")
            || (is(&verify, "type", "stripe") && is(&dedupe, "json", "id"));
        match is_stripe || dedupe.has("except") {
            true => "ignore".into(),
            false => "warn".into(),
        }
    };
    dedupe.present() && dedupe.text_or("on_mismatch", default) == "ignore"
}

/// Returns a warning if the key is a hash of a body that the signature does not cover.
pub(crate) fn unsigned_body(source: &SourceConfig) -> Option<String> {
    let has_hash = has_body_hash(&source.dedupe.as_ref()?.key);
    (has_hash && source.verify.signs_only_fields()).then(|| {
        "uses body: sha256, but the body is not signed as a whole, so a captured signature can be replayed with a changed body; use signed fields as the key".into()
    })
}

/// Returns a warning if the dedupe preset and the verification belong to different providers.
pub(crate) fn preset_mismatch(source: &SourceConfig) -> Option<String> {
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
