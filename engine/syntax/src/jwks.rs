//! The keys that verify JSON Web Tokens, and the format of a key set (RFC 7517). Pure.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde::Deserialize;
use serde_json::Value;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};

use super::PublicKey;

const KEYS_MAX: usize = 1024;

type Decode = fn(&[u8]) -> DecodingKey;

#[derive(Clone)]
pub struct SigningKey {
    /// `kid`.
    pub id: Option<String>,
    /// The only algorithm for the key, if it states one.
    algorithm: Option<Algorithm>,
    pub key: DecodingKey,
    /// What `key` was made from, or its hash, because it cannot be compared.
    origin: Vec<u8>,
}

impl std::fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "key {:?}", self.id)
    }
}

fn hash(bytes: &[u8]) -> Vec<u8> {
    aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes)
        .as_ref()
        .into()
}

/// Corrects what issuers get wrong: padding, the standard alphabet, and leading zeros in an RSA number.
fn normalize(name: &str, text: &str) -> Option<String> {
    let bytes = super::decode_base64(text.replace('-', "+").replace('_', "/").as_bytes())?;
    let zeros = bytes
        .iter()
        .take_while(|byte| **byte == 0 && matches!(name, "n" | "e"));
    Some(URL_SAFE_NO_PAD.encode(&bytes[zeros.count()..]))
}

impl PartialEq for SigningKey {
    fn eq(&self, other: &SigningKey) -> bool {
        self.origin == other.origin
    }
}

impl SigningKey {
    pub fn of(key: &PublicKey) -> Option<SigningKey> {
        let bits = |der| {
            Some(
                SubjectPublicKeyInfo::from_der(der)
                    .ok()?
                    .1
                    .subject_public_key
                    .data,
            )
        };
        let (origin, decode): (Vec<u8>, Decode) = match key {
            PublicKey::Ed25519(key) => (key.to_bytes().into(), DecodingKey::from_ed_der),
            PublicKey::P256(der) => (bits(der)?.into(), DecodingKey::from_ec_der),
            PublicKey::Rsa(der) => (bits(der)?.into(), DecodingKey::from_rsa_der),
        };
        Some(SigningKey {
            id: None,
            algorithm: None,
            key: decode(&origin),
            origin,
        })
    }

    /// `None` for an empty secret.
    pub fn of_secret(secret: &[u8]) -> Option<SigningKey> {
        Some(SigningKey {
            id: None,
            algorithm: None,
            key: DecodingKey::from_secret(secret).ok()?,
            origin: hash(secret),
        })
    }

    /// `None` unless the entry is a public key for signatures.
    fn of_entry(given: &Value) -> Option<SigningKey> {
        let member = |name: &str| {
            let text = given[name].as_str()?;
            let value = if name.len() == 1 {
                normalize(name, text)?
            } else {
                text.into()
            };
            Some((name.to_owned(), Value::from(value)))
        };
        let names = ["kty", "kid", "use", "alg", "crv", "n", "e", "x", "y"];
        let entry = &Value::Object(names.into_iter().filter_map(member).collect());
        let jwk = Jwk::deserialize(entry).ok()?;
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        let signs = matches!(
            jwk.common.public_key_use,
            None | Some(PublicKeyUse::Signature)
        );
        let algorithm = entry["alg"].as_str().map(str::parse).transpose().ok()?;
        (signs && key.family() != AlgorithmFamily::Hmac).then(|| SigningKey {
            id: jwk.common.key_id,
            algorithm,
            key,
            origin: hash(entry.to_string().as_bytes()),
        })
    }

    pub fn supports(&self, algorithm: Algorithm) -> bool {
        self.key.family() == algorithm.family() && self.algorithm.is_none_or(|own| own == algorithm)
    }
}

/// The signing keys of a key set; other entries are ignored. One key, also as the member `key`, counts as a
/// set. `None` if there are no keys or too many.
pub fn parse(json: &[u8]) -> Option<Vec<SigningKey>> {
    let set: Value = serde_json::from_slice(json).ok()?;
    let single = std::slice::from_ref(set.get("key").unwrap_or(&set));
    let entries = set["keys"].as_array().map_or(single, Vec::as_slice).iter();
    let keys: Vec<_> = entries.filter_map(SigningKey::of_entry).collect();
    (1..=KEYS_MAX).contains(&keys.len()).then_some(keys)
}
