//! Builds a [`Verifier`] from a source's `verify` section.
//!
//! The configuration has already validated the section. Anything that would make a verifier too permissive is
//! checked again here, because every verifier that accepts requests is built here. Runs at startup, on reload
//! and in the admin API.

use ankusa_config::scheme::Proof;
use ankusa_config::signatures::{
    github, hmac_algorithm, shopify, slack, standard_webhooks, stripe,
};
use ankusa_config::{HmacHash, Secret, VerifyConfig};
use ankusa_syntax::public_key;
use aws_lc_rs::hmac;
use thiserror::Error;

use super::check::{HmacKeys, Keys, Kind, Verifier, sha256};
use super::plan::Plan;

/// Limit on the secrets that a source may have at the same time.
pub(crate) const SECRETS_MAX: usize = 8;

/// Why a `verify` section cannot be used. Never contains a secret.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum BuildError {
    /// The scheme needs a secret and there is none.
    #[error("there is no secret to verify with")]
    MissingSecret,
    /// A secret is empty or only white space, as happens with an unset environment variable.
    #[error("secret {index} is empty")]
    EmptySecret {
        /// The index of the secret, from 0.
        index: usize,
    },
    /// There are more than [`SECRETS_MAX`] secrets.
    #[error("{got} secrets, at most {SECRETS_MAX}")]
    TooManySecrets {
        /// The number of secrets.
        got: usize,
    },
    /// A public key is not a curve point, or is a weak key for which anyone can forge signatures.
    #[error("public key {index} is not an Ed25519 key")]
    BadPublicKey {
        /// The index of the key, from 0.
        index: usize,
    },
    /// The signed string does not contain the body exactly once.
    #[error("the signed string must contain the body once, not {got} times")]
    BodyCount {
        /// How often it contains the body.
        got: usize,
    },
    /// A tolerance or `{ts}` is configured, but no location of the timestamp.
    #[error("{what} needs a timestamp header, or csv pairs with a t= pair")]
    NoTimestamp {
        /// The setting that needs the timestamp.
        what: &'static str,
    },
    /// A tolerance is configured for a timestamp that is not signed, so anyone could change it.
    #[error("a tolerance needs the timestamp in the signed string")]
    UnsignedTimestamp,
}

impl Verifier {
    /// Builds the verifier of a validated section. The verifier of [`VerifyConfig::Custom`] refuses every request,
    /// because such a scheme needs the entire request; use [`crate::ingest::Source::screen`] for it.
    pub fn build(config: &VerifyConfig) -> Result<Verifier, BuildError> {
        let (scheme, kind) = match config {
            VerifyConfig::None => ("none", Kind::Open),
            VerifyConfig::Custom(custom) => match &custom.proof {
                Proof::Jwt(jwt) => {
                    let header = jwt.header.as_str().into();
                    (custom.kind, Kind::Jwt { header })
                }
                _ => (custom.kind, Kind::Refusing),
            },
            VerifyConfig::Stripe {
                secrets,
                tolerance_seconds,
            } => ("stripe", preset(secrets, &[stripe(*tolerance_seconds)])?),
            VerifyConfig::GitHub { secrets } => ("github", preset(secrets, &[github()])?),
            VerifyConfig::StandardWebhooks {
                secrets,
                tolerance_seconds,
            } => {
                let families = ["webhook", "svix"];
                let plans = families.map(|f| standard_webhooks(f, *tolerance_seconds));
                ("standard_webhooks", preset(secrets, &plans)?)
            }
            VerifyConfig::Shopify { secrets } => ("shopify", preset(secrets, &[shopify()])?),
            VerifyConfig::Slack {
                secrets,
                tolerance_seconds,
            } => ("slack", preset(secrets, &[slack(*tolerance_seconds)])?),
            VerifyConfig::Hmac {
                secrets,
                hash,
                scheme,
            } => {
                let plans = vec![Plan::build(scheme, true)?];
                let keys = hmac_keys(secrets, *hash)?;
                ("hmac", Kind::Signed { plans, keys })
            }
            VerifyConfig::Ed25519 {
                public_keys,
                scheme,
            } => {
                let plans = vec![Plan::build(scheme, true)?];
                let keys = ed25519_keys(public_keys)?;
                ("ed25519", Kind::Signed { plans, keys })
            }
            VerifyConfig::Bearer {
                secrets,
                header,
                scheme,
            } => {
                check_secrets(secrets)?;
                let tokens = secrets.iter().map(|s| sha256(&[s.expose()])).collect();
                let header = header.to_ascii_lowercase().into();
                let word = scheme.as_bytes().into();
                (
                    "bearer",
                    Kind::Bearer {
                        header,
                        word,
                        tokens,
                    },
                )
            }
            VerifyConfig::Basic {
                username,
                passwords,
            } => {
                check_secrets(passwords)?;
                let pair = |p: &Secret| sha256(&[username.as_bytes(), b":", p.expose()]);
                let credentials = passwords.iter().map(pair).collect();
                ("basic", Kind::Basic { credentials })
            }
        };
        Ok(Verifier { scheme, kind })
    }
}

/// Builds a built-in provider's verifier: HMAC-SHA256, with the first plan whose header the request has.
fn preset(
    secrets: &[Secret],
    plans: &[ankusa_config::SignatureScheme],
) -> Result<Kind, BuildError> {
    let plans = plans
        .iter()
        .map(|scheme| Plan::build(scheme, false))
        .collect::<Result<_, _>>()?;
    let keys = hmac_keys(secrets, HmacHash::Sha256)?;
    Ok(Kind::Signed { plans, keys })
}

fn hmac_keys(secrets: &[Secret], hash: HmacHash) -> Result<Keys, BuildError> {
    check_secrets(secrets)?;
    let key = |s: &Secret| hmac::Key::new(hmac_algorithm(hash), s.expose());
    Ok(Keys::Hmac(HmacKeys {
        keys: secrets.iter().map(key).collect(),
        batch_secrets: match hash {
            HmacHash::Sha256 => secrets.to_vec(),
            HmacHash::Sha1 | HmacHash::Sha512 => Vec::new(),
        },
    }))
}

fn ed25519_keys(public_keys: &[[u8; 32]]) -> Result<Keys, BuildError> {
    check_count(public_keys.len())?;
    let parse = |(index, key): (usize, &[u8; 32])| {
        public_key(key).ok_or(BuildError::BadPublicKey { index })
    };
    let keys = public_keys.iter().enumerate().map(parse);
    Ok(Keys::Ed25519(keys.collect::<Result<_, _>>()?))
}

fn check_secrets(secrets: &[Secret]) -> Result<(), BuildError> {
    check_count(secrets.len())?;
    let blank = |s: &Secret| s.expose().trim_ascii().is_empty();
    match secrets.iter().position(blank) {
        Some(index) => Err(BuildError::EmptySecret { index }),
        None => Ok(()),
    }
}

fn check_count(got: usize) -> Result<(), BuildError> {
    match got {
        0 => Err(BuildError::MissingSecret),
        1..=SECRETS_MAX => Ok(()),
        _ => Err(BuildError::TooManySecrets { got }),
    }
}
