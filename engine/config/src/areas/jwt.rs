//! `verify.type: jwt`: the keys that may sign a token, and the claims that it must have.
//!
//! Runs at boot, on reload and offline.

use ankusa_syntax::PublicKey;
use ankusa_syntax::jwks::{self, SigningKey};
use jsonwebtoken::Algorithm;

use super::scheme::forbid;
use crate::Secret;
use crate::key::Key;
use crate::text::{self, Rule, rule};
use crate::values::Reader;

const JWT: &[&str] = &["jwt"];

static ALGORITHM: Rule = rule(
    "one of RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA, HS256, HS384, HS512",
    "",
    |text| algorithm(text).map(drop).ok_or(""),
);
pub(super) static KEY_SET: Rule = rule(
    "a JSON Web Key Set with 1 to 1,024 public signing keys",
    "",
    |text| jwks::parse(text.as_bytes()).map(drop).ok_or(""),
);
pub(crate) static CLAIM: Rule = rule("the name of a claim", "", |name| {
    (!name.is_empty()).then_some(()).ok_or("it is empty")
});

#[rustfmt::skip]
pub(crate) const KEYS: &[Key] = &[
    Key::texts("sources.*.verify.issuer", &text::ANY, "The accepted values of the claim `iss` of a [JWT](../guides/verification.md#json-web-tokens). Required unless the token binds the body.").types(JWT).live(),
    Key::texts("sources.*.verify.algorithms", &ALGORITHM, "The accepted signature algorithms.").or_computed("RS256; with `secret`, HS256, HS384 and HS512").types(JWT).live(),
    Key::text("sources.*.verify.jwks_url", &text::SINK_URL, "The URL of the issuer's key set. Set one of `jwks_url`, `jwks`, `public_key` and `secret`.").types(JWT).live(),
    Key::text("sources.*.verify.jwks", &KEY_SET, "The key set itself, usually as `${file:PATH}`.").types(JWT).live(),
    Key::pairs("sources.*.verify.claims", &CLAIM, "Further claims and the values that they must have. A claim that is a list must contain the value.").types(JWT).live(),
    Key::text("sources.*.verify.body_hash_claim", &text::ANY, "A claim that must hold the SHA-256 of the body, in hex or base64.").types(JWT).live(),
    Key::boolean("sources.*.verify.token_is_body", "The whole body is the token, of at most 256 KiB.").or_computed("false").types(JWT).live(),
];

/// What a token must be.
#[derive(Clone, Debug, PartialEq)]
pub struct JwtConfig {
    /// Lower case.
    pub header: String,
    /// The authentication scheme before the token, or empty.
    pub scheme: String,
    pub algorithms: Vec<Algorithm>,
    pub issuers: Vec<String>,
    pub audiences: Vec<String>,
    pub claims: Vec<(String, Secret)>,
    pub body_hash_claim: Option<String>,
    pub is_body: bool,
    pub tolerance_s: u64,
    pub keys: JwtKeys,
}

#[derive(Clone, Debug, PartialEq)]
pub enum JwtKeys {
    Fixed(Vec<SigningKey>),
    /// The path may contain a token.
    Url(Secret),
}

fn algorithm(name: &str) -> Option<Algorithm> {
    name.parse().ok()
}

impl JwtConfig {
    /// Whether a token is valid for one body only.
    pub fn binds_body(&self) -> bool {
        self.is_body || self.body_hash_claim.is_some()
    }

    pub(super) fn read(r: &Reader<'_>) -> JwtConfig {
        let is_body = r.has("token_is_body") && r.boolean("token_is_body");
        for key in ["header", "scheme", "body_hash_claim"] {
            forbid(
                r,
                key,
                is_body && r.has(key),
                "cannot be combined with token_is_body",
            );
        }
        let claim = |key| {
            let texts = r.texts(key);
            let is_optional = texts.is_none() && (is_body || r.has("body_hash_claim"));
            let texts = texts.unwrap_or_default();
            let why = "needs at least one value, unless body_hash_claim or token_is_body binds the token to the body";
            forbid(r, key, texts.is_empty() && !is_optional, why);
            texts
        };
        let default: &[&str] = if r.has("secret") {
            &["HS256", "HS384", "HS512"]
        } else {
            &["RS256"]
        };
        let names = r
            .texts("algorithms")
            .unwrap_or_else(|| default.iter().map(|name| (*name).into()).collect());
        forbid(
            r,
            "algorithms",
            names.is_empty(),
            "needs at least one value",
        );
        let algorithms: Vec<_> = names.iter().filter_map(|name| algorithm(name)).collect();
        // IMPORTANT: a public key must never be used as an HMAC secret.
        let is_mixed = names
            .iter()
            .any(|name| name.starts_with("HS") != r.has("secret"));
        forbid(
            r,
            "algorithms",
            is_mixed,
            "HS256, HS384 and HS512 need secret, and the others a public key",
        );
        let (issuers, audiences, keys) = (claim("issuer"), claim("audience"), read_keys(r));
        let is_usable = |key: &SigningKey| algorithms.iter().any(|used| key.supports(*used));
        let has_none = matches!(&keys, JwtKeys::Fixed(keys) if !keys.iter().any(is_usable));
        let is_unusable = has_none && !r.values.faulty(&r.path);
        forbid(
            r,
            "algorithms",
            is_unusable,
            "has no algorithm that fits one of the keys",
        );
        JwtConfig {
            header: (r.text_or("header", || "authorization".into())).to_ascii_lowercase(),
            scheme: r.text_or("scheme", || "Bearer".into()),
            algorithms,
            issuers,
            audiences,
            claims: r.pairs("claims"),
            is_body,
            body_hash_claim: r.text_opt("body_hash_claim"),
            tolerance_s: r.int_or("tolerance_seconds", || 300),
            keys,
        }
    }
}

fn read_keys(r: &Reader<'_>) -> JwtKeys {
    let is_given = |key: &&str| r.has(key) || r.values.faulty(&r.at(key).path);
    let given = ["jwks_url", "jwks", "public_key", "secret"]
        .into_iter()
        .filter(is_given);
    let why = "jwt needs exactly one of jwks_url, jwks, public_key and secret";
    forbid(r, "type", given.count() != 1, why);
    if let Some(url) = r.text_opt("jwks_url") {
        return JwtKeys::Url(Secret::from(url.as_str()));
    }
    if r.has("secret") {
        let secrets = r.secrets("secret");
        return JwtKeys::Fixed(
            secrets
                .iter()
                .filter_map(|secret| SigningKey::of_secret(secret.expose()))
                .collect(),
        );
    }
    let texts = r.texts("public_key").unwrap_or_default();
    forbid(r, "public_key", texts.len() > 8, "needs 1 to 8 public keys");
    let listed = texts
        .iter()
        .filter_map(|text| SigningKey::of(&PublicKey::parse(text)?));
    JwtKeys::Fixed(jwks::parse(r.text("jwks").as_bytes()).unwrap_or_else(|| listed.collect()))
}
