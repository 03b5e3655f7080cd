//! `sources.<name>.verify`: how a provider's requests are authenticated.
//!
//! Secrets are never empty, and encoded ones (`whsec_`) are decoded here, so a verifier never gets an
//! unusable secret.

use ankusa_syntax::template::Field;

use super::scheme::{self, CERTIFICATE_URL, CustomVerify, PUBLIC_KEY, REQUEST_FIELD, SIGNED};
use crate::key::{Key, Unit};
use crate::problem::Fault;
use crate::values::Reader;
use crate::{Secret, text};

/// `sources.<name>.verify`. A scheme has one to eight secrets, and each is tried.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum VerifyConfig {
    /// Nothing is verified.
    #[default]
    None,
    /// `Stripe-Signature`.
    Stripe {
        /// The secrets, used verbatim, including the `whsec_` prefix.
        secrets: Vec<Secret>,
        /// The maximum difference between the signed timestamp and the node's clock.
        tolerance_seconds: u64,
    },
    /// `X-Hub-Signature-256`.
    GitHub {
        /// The secrets, used verbatim.
        secrets: Vec<Secret>,
    },
    /// `webhook-id`, `webhook-timestamp`, `webhook-signature`, or the `svix-*` names.
    StandardWebhooks {
        /// Decoded keys.
        secrets: Vec<Secret>,
        /// The maximum difference between the signed timestamp and the node's clock.
        tolerance_seconds: u64,
    },
    /// `X-Shopify-Hmac-Sha256`.
    Shopify {
        /// The secrets, used verbatim.
        secrets: Vec<Secret>,
    },
    /// `X-Slack-Signature`, `X-Slack-Request-Timestamp`.
    Slack {
        /// The secrets, used verbatim.
        secrets: Vec<Secret>,
        /// The maximum difference between the signed timestamp and the node's clock.
        tolerance_seconds: u64,
    },
    /// An HMAC with a configurable signature scheme.
    Hmac {
        /// Decoded keys.
        secrets: Vec<Secret>,
        /// The hash of the HMAC.
        hash: HmacHash,
        /// What is signed and where the signature is.
        scheme: SignatureScheme,
    },
    /// Ed25519 with a configurable signature scheme.
    Ed25519 {
        /// One to eight public keys.
        public_keys: Vec<[u8; 32]>,
        /// What is signed and where the signature is.
        scheme: SignatureScheme,
    },
    /// A token in a header.
    Bearer {
        /// The accepted tokens.
        secrets: Vec<Secret>,
        /// The header, lower case.
        header: String,
        /// The authentication scheme before the token, or empty.
        scheme: String,
    },
    /// HTTP basic authentication.
    Basic {
        /// The accepted user.
        username: String,
        /// The accepted passwords.
        passwords: Vec<Secret>,
    },
    /// A scheme that needs more than the headers and the raw body, or another algorithm.
    Custom(CustomVerify),
}

/// The hash function of a configurable HMAC scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HmacHash {
    /// SHA-1.
    Sha1,
    /// SHA-256.
    Sha256,
    /// SHA-512.
    Sha512,
}

/// The text encoding of a signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignatureEncoding {
    /// Hexadecimal.
    Hex,
    /// Base64.
    Base64,
}

/// How the signature header is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SignatureParse {
    /// The whole value is one signature.
    Whole,
    /// Comma-separated `key=value` pairs, with signatures under `sig_key` and the timestamp under `t`.
    CsvPairs {
        /// The key of the signatures.
        sig_key: String,
    },
    /// Space-separated signatures. Only those with the prefix `version` are checked, after removing it.
    SpaceVersions {
        /// The prefix, such as `v1,`.
        version: String,
    },
}

/// One part of the signed message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SignedPart {
    /// Literal text.
    Literal(String),
    /// The body as received.
    Body,
    /// The value of the header of this name, lower case.
    Header(String),
    /// The timestamp as received.
    Timestamp,
}

/// A configurable signature scheme: the signed message, and the location and format of the signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignatureScheme {
    /// The header of the signature, lower case.
    pub signature_header: String,
    /// The parts of the signed message, in order.
    pub signed: Vec<SignedPart>,
    /// How the header is read.
    pub parse: SignatureParse,
    /// The prefix of each signature, or empty.
    pub sig_prefix: String,
    /// The text encoding of a signature.
    pub encoding: SignatureEncoding,
    /// The header of the timestamp, lower case.
    pub timestamp_header: Option<String>,
    /// The maximum difference between the timestamp and the node's clock. `None` if there is no timestamp.
    pub tolerance_seconds: Option<u64>,
}

const HMAC: &[&str] = &["hmac"];
const DESCRIBED: &[&str] = &["hmac", "ed25519", "ecdsa", "rsa"];
const WITH_SECRET: &[&str] = &[
    "stripe",
    "github",
    "standard_webhooks",
    "shopify",
    "slack",
    "hmac",
    "bearer",
    "jwt",
];

pub(crate) const KEYS: &[Key] = &[
    Key::word("sources.*.verify.type", &["none", "stripe", "github", "standard_webhooks", "shopify", "slack", "hmac", "ed25519", "ecdsa", "rsa", "bearer", "basic", "jwt"], "The verification scheme.").required().live(),
    Key::secrets("sources.*.verify.secret", "The secret, or up to 8 during a [rotation](../operate/routine.md#rotate-a-providers-secret). `standard_webhooks` takes base64 with an optional `whsec_` prefix, or a `whpk_` public key. `stripe` uses the whole text as the key, so keep its `whsec_` prefix. For `jwt`, it is optional and selects HMAC.").required().types(WITH_SECRET).live(),
    Key::int("sources.*.verify.tolerance_seconds", 1, 86_400, Unit::Seconds, "The largest difference between the signed timestamp and the node's clock. For `jwt`, the allowance for `exp`, `nbf` and `iat`.").or_computed("300 if there is a timestamp").types(&["stripe", "standard_webhooks", "slack", "hmac", "ed25519", "ecdsa", "rsa", "jwt"]).live(),
    Key::text("sources.*.verify.signature_header", &text::HEADER, "The header that holds the signature. Required unless `signature_from` is set.").types(DESCRIBED).live(),
    Key::texts("sources.*.verify.signature_from", &REQUEST_FIELD, "The fields that hold signatures. One valid signature is enough.").types(DESCRIBED).live(),
    Key::text("sources.*.verify.signed", &SIGNED, "The signed message, as a [template](../guides/verification.md#describe-a-signature).").or("{body}").types(DESCRIBED).live(),
    Key::word("sources.*.verify.parse", &["whole", "csv_pairs", "space_versions", "positional"], "The format of the signature field. `whole`: one signature. `csv_pairs`: `key=value` pairs separated by commas or semicolons. `space_versions`: signatures with a version prefix, separated by spaces. `positional`: the timestamp and then signatures, separated by commas.").or("whole").types(DESCRIBED).live(),
    Key::text("sources.*.verify.sig_key", &text::FIELD, "With `parse: csv_pairs`: the key of the signatures.").or_computed("v1").types(DESCRIBED).live(),
    Key::text("sources.*.verify.timestamp_key", &text::FIELD, "With `parse: csv_pairs`: the key of the timestamp, if it is neither `t` nor `ts`.").types(DESCRIBED).live(),
    Key::text("sources.*.verify.version", &text::FIELD, "With `parse: space_versions`: the prefix of the signatures to check.").or_computed("v1,").types(DESCRIBED).live(),
    Key::text("sources.*.verify.sig_prefix", &text::FIELD, "The prefix of the signature, such as `sha256=`.").or("").types(DESCRIBED).live(),
    Key::word("sources.*.verify.hash", &["sha256", "sha512", "sha1", "sha1_or_sha256"], "The hash function.").or("sha256").types(&["hmac", "rsa"]).live(),
    Key::word("sources.*.verify.encoding", &["hex", "base64", "base64url"], "The encoding of the signature. Both base64 alphabets verify under either name.").or("hex").types(DESCRIBED).live(),
    Key::word("sources.*.verify.secret_decode", &["raw", "whsec_base64", "hex"], "The encoding of the secret. `whsec_base64` is base64 with an optional `whsec_` prefix.").or("raw").types(HMAC).live(),
    Key::text("sources.*.verify.timestamp_header", &text::HEADER, "The header that holds the timestamp: Unix seconds, Unix milliseconds or RFC 3339.").types(DESCRIBED).live(),
    Key::text("sources.*.verify.timestamp_from", &REQUEST_FIELD, "The field that holds the timestamp, if it is not in a header.").types(DESCRIBED).live(),
    Key::word("sources.*.verify.timestamp_format", &["auto", "seconds"], "`seconds` refuses other formats. Use it if digits can follow `{ts}` in the signed message, where they could pass for milliseconds.").or("auto").types(DESCRIBED).live(),
    Key::text("sources.*.verify.body_hash_from", &REQUEST_FIELD, "A signed field with the SHA-256 of the body in hex. If a request has it, the body must match and `{form}` is empty.").types(DESCRIBED).live(),
    Key::text("sources.*.verify.for_each", &text::JSON_PATH, "A JSON array whose elements must all verify. `json:` fields are then relative to an element.").types(&["hmac", "ed25519", "ecdsa", "rsa", "bearer"]).live(),
    Key::texts("sources.*.verify.audience", &text::ANY, "Your identifier at a provider that signs for all customers with one key: the value of `{audience}`, or the accepted values of `audience_from`. For `jwt`: the accepted values of `aud`, required unless the token binds the body.").types(&["hmac", "ed25519", "ecdsa", "rsa", "jwt"]).live(),
    Key::text("sources.*.verify.audience_from", &REQUEST_FIELD, "A signed field that must equal an entry of `audience`.").types(DESCRIBED).live(),
    Key::texts("sources.*.verify.public_key", &PUBLIC_KEY, "The public key, or up to 8. Required unless `certificate_from`, `jwks_url` or `jwks` is set.").types(&["ed25519", "ecdsa", "rsa", "jwt"]).live(),
    Key::text("sources.*.verify.certificate_from", &REQUEST_FIELD, "The field that holds the URL of the signing [certificate](../guides/verification.md#certificates).").types(&["rsa"]).live(),
    Key::texts("sources.*.verify.certificate_urls", &CERTIFICATE_URL, "The directories from which certificates are trusted. `{aws_region}` matches the name of an AWS region.").types(&["rsa"]).live(),
    Key::text("sources.*.verify.header", &text::HEADER, "The header that holds the token.").or_computed("authorization").types(&["bearer", "jwt"]).live(),
    Key::text("sources.*.verify.scheme", &text::FIELD, "The authentication scheme before the token; empty for none.").or_computed("Bearer").types(&["bearer", "jwt"]).live(),
    Key::text("sources.*.verify.from", &REQUEST_FIELD, "The field that holds the token, if it is not in a header. A query parameter is removed before the hook is stored.").types(&["bearer"]).live(),
    Key::text("sources.*.verify.username", &text::ANY, "The user name.").required().types(&["basic"]).live(),
    Key::secrets("sources.*.verify.password", "The password, or up to 8.").required().types(&["basic"]).live(),
];

impl VerifyConfig {
    /// The headers in which these settings expect a signature, if they name any.
    pub fn signature_headers(&self) -> Vec<String> {
        use ankusa_syntax::template::Field;
        match self {
            VerifyConfig::Hmac { scheme, .. } | VerifyConfig::Ed25519 { scheme, .. } => {
                vec![scheme.signature_header.clone()]
            }
            VerifyConfig::Custom(custom) => {
                let fields = custom
                    .schemes()
                    .iter()
                    .flat_map(|scheme| scheme.signature_from.iter().chain(&scheme.body_hash_from));
                let header = |field: &Field| match field {
                    Field::Header(name) => Some(name.clone()),
                    _ => None,
                };
                fields.filter_map(header).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The signing secrets or bearer tokens. Empty for schemes that use public keys or passwords.
    pub fn secrets(&self) -> &[Secret] {
        match self {
            VerifyConfig::Stripe { secrets, .. }
            | VerifyConfig::GitHub { secrets }
            | VerifyConfig::StandardWebhooks { secrets, .. }
            | VerifyConfig::Shopify { secrets }
            | VerifyConfig::Slack { secrets, .. }
            | VerifyConfig::Hmac { secrets, .. }
            | VerifyConfig::Bearer { secrets, .. } => secrets,
            VerifyConfig::Custom(custom) => &custom.secrets,
            VerifyConfig::None | VerifyConfig::Ed25519 { .. } | VerifyConfig::Basic { .. } => &[],
        }
    }

    /// Whether a change of `field` invalidates the signature.
    pub(super) fn covers(&self, field: &Field) -> bool {
        match self {
            VerifyConfig::None | VerifyConfig::Bearer { .. } | VerifyConfig::Basic { .. } => false,
            VerifyConfig::Custom(custom) => {
                custom.for_each.is_none()
                    && matches!(custom.schemes(), [scheme] if scheme.covers(field))
            }
            _ => field.is_in_body(),
        }
    }

    /// Whether there is a signature that stays valid when parts of the body are changed.
    pub fn signs_only_fields(&self) -> bool {
        let covers_body = |scheme: &scheme::Scheme| {
            scheme.body_hash_from.is_some() || scheme.signed.iter().any(|part| part.covers_body())
        };
        matches!(self, VerifyConfig::Custom(custom) if !custom.schemes().iter().all(covers_body))
    }

    /// The timestamp tolerance, if the scheme has a timestamp.
    pub fn tolerance_seconds(&self) -> Option<u64> {
        match self {
            VerifyConfig::Stripe {
                tolerance_seconds, ..
            }
            | VerifyConfig::StandardWebhooks {
                tolerance_seconds, ..
            }
            | VerifyConfig::Slack {
                tolerance_seconds, ..
            } => Some(*tolerance_seconds),
            VerifyConfig::Hmac { scheme, .. } | VerifyConfig::Ed25519 { scheme, .. } => {
                scheme.tolerance_seconds
            }
            VerifyConfig::Custom(custom) => custom.schemes().first()?.tolerance_s,
            _ => None,
        }
    }

    pub fn read(r: &Reader<'_>) -> VerifyConfig {
        let secrets = r.secrets("secret");
        let tolerance = || r.int_or("tolerance_seconds", || 300);
        match r.text("type").as_str() {
            "stripe" => VerifyConfig::Stripe {
                secrets,
                tolerance_seconds: tolerance(),
            },
            "github" => VerifyConfig::GitHub { secrets },
            "standard_webhooks" => scheme::read_standard_webhooks(r, tolerance()),
            "shopify" => VerifyConfig::Shopify { secrets },
            "slack" => VerifyConfig::Slack {
                secrets,
                tolerance_seconds: tolerance(),
            },
            "hmac" => scheme::read_signature(r, "hmac"),
            "ed25519" => scheme::read_signature(r, "ed25519"),
            "ecdsa" => scheme::read_signature(r, "ecdsa"),
            "rsa" => scheme::read_signature(r, "rsa"),
            "bearer" => scheme::read_bearer(r),
            "jwt" => scheme::read_jwt(r),
            "basic" => {
                let username = r.text("username");
                if username.contains(':') {
                    r.fault(
                        "username",
                        Fault::Rule(
                            "must not contain a colon, which separates it from the password".into(),
                        ),
                    );
                }
                VerifyConfig::Basic {
                    username,
                    passwords: r.secrets("password"),
                }
            }
            _ => VerifyConfig::None,
        }
    }
}

/// Decodes Standard Webhooks secrets. Empty secrets have already been reported.
pub(crate) fn decode_whsec(r: &Reader<'_>, name: &str, secrets: &[Secret]) -> Vec<Secret> {
    let decoded: Vec<Secret> = secrets
        .iter()
        .filter_map(|s| text::parse_whsec(s.expose_str()))
        .map(Secret::new)
        .collect();
    if decoded.len() != secrets.len() {
        let why = match secrets.iter().any(|s| s.expose().starts_with(b"v1,")) {
            true => "starts with `v1,`, which is not part of the secret; remove `v1,`",
            false => "must be base64, with an optional whsec_ prefix",
        };
        r.fault(name, Fault::Secret(why));
    }
    decoded
}
