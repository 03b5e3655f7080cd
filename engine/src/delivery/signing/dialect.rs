//! Details of providers' signatures that the verifier tolerates in any form, but their own libraries do not. Pure.

use crate::syntax::template::Field;

/// The time in the format of the value that it replaces, or else in the format of the provider that uses this field.
pub(super) fn timestamp(field: Option<&Field>, old: Option<&str>, now_ms: u64) -> String {
    let name = match field {
        Some(Field::Header(name)) => name.clone(),
        Some(Field::Json(path)) => path.names().join("."),
        _ => String::new(),
    };
    match (old.map(str::parse::<u64>), name.as_str()) {
        (Some(Ok(1_000_000_000_000..)), _)
        | (None, "x-hubspot-request-timestamp" | "webhookTimestamp") => now_ms.to_string(),
        (Some(Err(_)), _) | (None, "twitch-eventsub-message-timestamp") => {
            jiff::Timestamp::from_millisecond(now_ms as i64)
                .unwrap_or_default()
                .to_string()
        }
        _ => (now_ms / 1000).to_string(),
    }
}

/// The separator of `key=value` pairs, the key of the timestamp, and its value in the `old` signature.
pub(super) fn pairs<'a>(
    old: &'a str,
    sig_key: &str,
    timestamp_key: Option<&'a str>,
) -> (&'static str, &'a str, Option<&'a str>) {
    let is_paddle = old.is_empty() && sig_key == "h1";
    let mut all = old
        .split([',', ';'])
        .filter_map(|pair| pair.trim().split_once('='));
    let (key, value) = all
        .find(|(key, _)| timestamp_key.map_or(matches!(*key, "t" | "ts"), |own| own == *key))
        .unzip();
    let separator = if is_paddle || old.contains(';') {
        ";"
    } else {
        ","
    };
    (
        separator,
        timestamp_key
            .or(key)
            .unwrap_or(if is_paddle { "ts" } else { "t" }),
        value,
    )
}

/// HubSpot decodes some escapes before it signs a URL.
pub(super) fn url(url: String, signature_from: &[Field]) -> String {
    let is_hubspot =
        matches!(signature_from, [Field::Header(name)] if name == "x-hubspot-signature-v3");
    let decoded = ":/?@!$'()*,;".chars().filter(|_| is_hubspot);
    decoded.fold(url, |url, c| {
        url.replace(&format!("%{:02X}", c as u8), &c.to_string())
    })
}

/// FusionAuth writes the hash of the body in base64, and the others in hex.
pub(super) fn has_base64_hash(jwt_header: &str) -> bool {
    jwt_header == "x-fusionauth-signature-jwt"
}
