//! Details of providers' signatures that the verifier tolerates in any form, but their own libraries do not. Pure.

use ankusa_config::scheme::Scheme;
use ankusa_config::{HmacHash, SignatureEncoding};
use ankusa_net::all_bytes;
use ankusa_syntax::template::Field;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD};

pub(super) const HUBSPOT_V3: &str = "x-hubspot-signature-v3";
/// The signature of versions 1 and 2, which is a plain hash.
pub(super) const HUBSPOT_OLD: &str = "x-hubspot-signature";
pub(super) const HUBSPOT_OLD_VERSION: &str = "x-hubspot-signature-version";
pub(super) const LINEAR: &str = "linear-signature";
/// An unsigned copy of the time in the body. Some releases of Linear's library prefer it.
pub(super) const LINEAR_TIME: &str = "linear-timestamp";

/// A further signature of the same message, which a handler may check in place of the verified one.
pub(super) struct Companion {
    /// The header of the verified signature.
    pub(super) of: &'static str,
    pub(super) header: &'static str,
    pub(super) hashes: &'static [HmacHash],
    pub(super) prefix: &'static str,
    /// Otherwise it is only renewed.
    pub(super) is_always_sent: bool,
}

#[rustfmt::skip]
pub(super) const COMPANIONS: &[Companion] = &[
    Companion { of: "x-hub-signature-256", header: "x-hub-signature", hashes: &[HmacHash::Sha1], prefix: "sha1=", is_always_sent: true },
    Companion { of: "x-hub-signature-256", header: "x-forgejo-signature", hashes: &[HmacHash::Sha256], prefix: "", is_always_sent: false },
    Companion { of: "x-hub-signature-256", header: "x-gitea-signature", hashes: &[HmacHash::Sha256], prefix: "", is_always_sent: false },
    Companion { of: "x-hub-signature-256", header: "x-gogs-signature", hashes: &[HmacHash::Sha256], prefix: "", is_always_sent: false },
    Companion { of: "x-square-hmacsha256-signature", header: "x-square-signature", hashes: &[HmacHash::Sha1], prefix: "", is_always_sent: false },
];

/// The first signature with this prefix in the `old` value, or the last if there is no prefix. It may be empty.
pub(super) fn signature_after<'a>(prefix: &str, old: &'a str) -> &'a str {
    if prefix.is_empty() {
        return old.rsplit(',').next().unwrap_or_default();
    }
    let rest = old
        .strip_prefix(prefix)
        .or_else(|| Some(old.split_once(prefix)?.1));
    let rest = rest.unwrap_or_default();
    &rest[..memchr::memchr3(b',', b';', b' ', rest.as_bytes()).unwrap_or(rest.len())]
}

/// Encodes a signature like the `old` one, which is empty if there is none.
pub(super) fn encode(scheme: &Scheme, old: &str, tag: &[u8]) -> String {
    if scheme.encoding == SignatureEncoding::Hex {
        let mut digits = vec![0; 2 * tag.len()];
        // The length is right, and the digits are ASCII.
        let _ = hex::encode_to_slice(tag, &mut digits);
        if !all_bytes(old.as_bytes(), |byte| !byte.is_ascii_uppercase()) {
            digits.make_ascii_uppercase();
        }
        return String::from_utf8(digits).unwrap_or_default();
    }
    let is_padded = old.ends_with('=') || (old.is_empty() && !scheme.is_url_safe);
    // A quarter of all signatures are valid in both alphabets. Those without padding are usually URL-safe.
    let is_url_safe = old.contains(['-', '_'])
        || (!old.contains(['+', '/']) && (scheme.is_url_safe || !is_padded));
    match (is_url_safe, is_padded) {
        (true, true) => URL_SAFE.encode(tag),
        (true, false) => URL_SAFE_NO_PAD.encode(tag),
        (false, true) => STANDARD.encode(tag),
        (false, false) => STANDARD_NO_PAD.encode(tag),
    }
}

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
            let has_fraction = old.is_none_or(|old| old.contains('.'));
            let now_ms = if has_fraction {
                now_ms
            } else {
                now_ms / 1000 * 1000
            };
            let time = jiff::Timestamp::from_millisecond(now_ms as i64).unwrap_or_default();
            let lacks_offset =
                old.is_some_and(|old| format!("{old}Z").parse::<jiff::Timestamp>().is_ok());
            match lacks_offset {
                true => time.to_string().replace('Z', ""),
                false => time.to_string(),
            }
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
    } else if old.contains(", ") {
        ", "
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
    let is_hubspot = matches!(signature_from, [Field::Header(name)] if name == HUBSPOT_V3);
    let decoded = ":/?@!$'()*,;".chars().filter(|_| is_hubspot);
    decoded.fold(url, |url, c| {
        url.replace(&format!("%{:02X}", c as u8), &c.to_string())
    })
}

/// FusionAuth writes the hash of the body in base64, and the others in hex.
pub(super) fn has_base64_hash(jwt_header: &str) -> bool {
    jwt_header == "x-fusionauth-signature-jwt"
}
