//! Decoding of secrets and public keys.

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, ParsedPublicKey, RSA_PKCS1_2048_8192_SHA256};
use base64::Engine as _;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use ed25519_dalek::VerifyingKey;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};

/// Standard base64 with optional padding, because signatures and secrets are often copied without it.
pub const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Like [`BASE64`], with the alphabet for URLs.
pub const BASE64_URL: GeneralPurpose = GeneralPurpose::new(
    &alphabet::URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Decodes a secret, a key, or the user and password of a `Basic` header.
pub fn decode_base64(text: &[u8]) -> Option<Vec<u8>> {
    BASE64.decode(text).ok()
}

/// Parses an Ed25519 public key. Returns `None` if it is not a curve point, or is a weak key for which anyone
/// can forge signatures.
pub fn public_key(bytes: &[u8; 32]) -> Option<VerifyingKey> {
    let key = VerifyingKey::from_bytes(bytes).ok()?;
    (!key.is_weak()).then_some(key)
}

/// A key that verifies signatures. P-256 and RSA keys are a DER `SubjectPublicKeyInfo`.
#[derive(Clone, Debug, PartialEq)]
pub enum PublicKey {
    Ed25519(VerifyingKey),
    P256(Vec<u8>),
    Rsa(Vec<u8>),
}

impl PublicKey {
    /// Parses a raw Ed25519 key or a `SubjectPublicKeyInfo`, in hex, base64 (also after `whpk_`) or PEM.
    pub fn parse(text: &str) -> Option<PublicKey> {
        let text = text.split("-----").nth(2).unwrap_or(text);
        let text: String = text
            .trim_start_matches("whpk_")
            .split_whitespace()
            .collect();
        let bytes = hex::decode(&text)
            .ok()
            .or_else(|| decode_base64(text.as_bytes()))?;
        PublicKey::ed25519(&bytes).or_else(|| PublicKey::from_der(&bytes))
    }

    pub fn from_der(der: &[u8]) -> Option<PublicKey> {
        let (_, info) = SubjectPublicKeyInfo::from_der(der).ok()?;
        if info.algorithm.algorithm == x509_parser::oid_registry::OID_SIG_ED25519 {
            return PublicKey::ed25519(&info.subject_public_key.data);
        }
        if let Ok(x509_parser::public_key::PublicKey::RSA(key)) = info.parsed() {
            ParsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, der).ok()?;
            return (2048..=8192)
                .contains(&key.key_size())
                .then(|| PublicKey::Rsa(der.into()));
        }
        ParsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, der).ok()?;
        Some(PublicKey::P256(der.into()))
    }

    fn ed25519(raw: &[u8]) -> Option<PublicKey> {
        public_key(raw.try_into().ok()?).map(PublicKey::Ed25519)
    }

    /// The `verify.type` that uses this kind of key.
    pub fn kind(&self) -> &'static str {
        match self {
            PublicKey::Ed25519(_) => "ed25519",
            PublicKey::P256(_) => "ecdsa",
            PublicKey::Rsa(_) => "rsa",
        }
    }

    pub fn ed25519_bytes(&self) -> Option<[u8; 32]> {
        match self {
            PublicKey::Ed25519(key) => Some(key.to_bytes()),
            _ => None,
        }
    }
}
