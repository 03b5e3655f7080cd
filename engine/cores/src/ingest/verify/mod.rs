//! Verifies that a request was signed with the source's secret.
//!
//! This module has the verifiers of the built-in providers, the generic ones (`hmac`, `ed25519`, `bearer`,
//! `basic`), and the failure reasons. [`Verifier`] reads only headers and the body bytes as received. Schemes
//! that need the URL or fields of the body are in `custom`, and JSON Web Tokens in `jwt`.
//!
//! Invariants: a verifier that checks secrets has at least one usable secret. A missing or empty secret is a
//! [`BuildError`], never a verifier that accepts everything. Every comparison with a value derived from a
//! secret takes constant time. A request costs at most [`SECRETS_MAX`] hashes of the body, each compared with
//! [`CANDIDATES_MAX`] signatures. With Ed25519 it costs at most [`ED25519_CANDIDATES_MAX`] hashes per key.
//!
//! The caller supplies the time of receipt and the header lookup, and applies `on_verify_failure`. Secrets
//! are converted to key objects and never logged.
//!
//! Runs on a shard core, in the request's task. A long body is hashed in slices: the caller passes pieces of
//! [`Check::chunk_bytes`] to [`Check::update`] and may yield in between.

mod build;
mod challenge;
mod check;
pub(super) mod custom;
mod encoding;
mod header;
pub(super) mod index;
mod jwt;
pub(super) mod key_set;
mod plan;
#[cfg(test)]
mod tests;

pub(super) use challenge::is_ssl_check;
pub(crate) use challenge::slack_challenge;
pub use check::Verifier;
pub use jwt::{bearer_claims, has_value};
pub use key_set::KeySet;

/// Why verification failed. The labels appear in responses and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    /// A header that the scheme needs is absent.
    MissingSignature,
    /// A header is present but unusable: it is not hex or base64, has the wrong length, has an invalid
    /// timestamp, is repeated or has too many signatures.
    MalformedSignature,
    /// The signatures are well-formed, but none matches any secret.
    NoMatch,
    /// The header uses a different scheme or version than the source is configured for.
    BadScheme,
    /// The source's secret cannot be used, for example because it is a placeholder.
    BadSecret,
    /// The signed timestamp is older than the tolerance.
    TimestampTooOld,
    /// The signed timestamp is further in the future than the tolerance.
    TimestampInFuture,
    /// The client's address is not in the source's `allow_from`.
    AddressNotAllowed,
}

impl Reason {
    /// Every reason, for metrics with a fixed set of labels.
    pub const ALL: [Reason; 8] = [
        Reason::MissingSignature,
        Reason::MalformedSignature,
        Reason::NoMatch,
        Reason::BadScheme,
        Reason::BadSecret,
        Reason::TimestampTooOld,
        Reason::TimestampInFuture,
        Reason::AddressNotAllowed,
    ];

    /// The label used in responses, metrics and the quarantine.
    pub fn as_str(self) -> &'static str {
        match self {
            Reason::MissingSignature => "missing_signature",
            Reason::MalformedSignature => "malformed_signature",
            Reason::NoMatch => "no_match",
            Reason::BadScheme => "bad_scheme",
            Reason::BadSecret => "bad_secret",
            Reason::TimestampTooOld => "timestamp_too_old",
            Reason::TimestampInFuture => "timestamp_in_future",
            Reason::AddressNotAllowed => "address_not_allowed",
        }
    }
}

/// The labels of all failed verifications.
pub fn reason_labels() -> Vec<&'static str> {
    Reason::ALL.map(Reason::as_str).into()
}

/// The result of a successful verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verified {
    /// False if the source has no verification.
    pub signed: bool,
    /// The index of the configured secret that matched. It shows when a rotation is complete.
    pub secret_index: usize,
    /// The signed timestamp, in seconds, where the scheme has one.
    pub timestamp_s: Option<u64>,
}
